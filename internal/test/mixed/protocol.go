package mixed

import (
	"time"

	"github.com/chubbygo/chubby"
)

// The paths that the service uses.
const (
	KeysPath     = "/keys"
	LargePath    = "/large"
	LockPath     = "/lock"
	ElectionPath = "/election"
)

// Request is a line on the service's standard input. The service responds to each request with one
// Response, and shuts down when its input ends, so it does not outlive the test.
type Request string

// The requests.
const (
	Work     Request = "work"     // start the load
	Rest     Request = "rest"     // stop the load, and wait for it
	StepDown Request = "stepdown" // let the next candidate lead, if this process leads
	Read     Request = "read"     // return Keys
	Fill     Request = "fill"     // write the large keys
	Compare  Request = "compare"  // fail unless the large keys are whole
	Status   Request = "status"   // return Status and CellLevel; only for a node
	Snapshot Request = "snapshot" // write a snapshot; only for a node
)

// Response is a line of JSON on the service's standard output.
type Response struct {
	Err       string
	Keys      map[string]Key // the keys below KeysPath, by path
	Status    chubby.Status
	CellLevel uint32 // the feature level of the node's cell; 0 if the node has no state
}

// Key is what must survive of a key.
type Key struct {
	Value string
	TTL   time.Duration
}
