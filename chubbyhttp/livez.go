package chubbyhttp

import (
	"net/http"
	"time"

	"github.com/chubbygo/chubby"
)

// Livez serves the liveness probe of a program with a remote client. For a node, use [Handler].
//
//	mux.Handle("/chubby/livez", chubbyhttp.Livez(client))
//
// Probe it with a duration, as in /chubby/livez?stuck=1m. It responds with 503 if a function of
// [chubby.Client.RunLeader] is still running that long after its context was cancelled, which makes
// it a [chubby.StoppingLeader]. It responds with 400 if the duration is invalid. Otherwise it
// responds with 200, also while the cell is unreachable, because restarting the client would not
// help. The response does not name the election.
func Livez(client *chubby.Client) http.Handler {
	stopping := func() (list []chubby.StoppingLeader) {
		for _, m := range client.Metrics() {
			if m.Name == "chubby_election_stopping_seconds" {
				list = append(list, chubby.StoppingLeader{For: time.Duration(m.Value * float64(time.Second))})
			}
		}
		return list
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		setCommonHeaders(w)
		if !failIfStuck(w, r.URL.Query(), stopping) {
			writeText(w, http.StatusOK, "ok")
		}
	})
}
