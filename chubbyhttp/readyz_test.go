package chubbyhttp

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/protocol/cure"
)

// The readiness probe advises deleting an address only together with the condition for that.
func TestReadyzGivesConditionForDeletingAddress(t *testing.T) {
	w := httptest.NewRecorder()
	serveReadyz(w, chubby.Status{Waits: "nobody answers at 10.0.0.7:8900; " + cure.NoReplica})
	if got := w.Body.String(); !strings.Contains(got, cure.DeadReplica) {
		t.Errorf("got %q, want the advice with its condition", got)
	}
}
