// Package queues tests that every call that can queue recovers from a disturbance while calls with
// deadlines keep arriving. A queue that serves each call just before its deadline, or that is slower
// when it is long, can stay broken after the cause has gone.
//
// The tests run in virtual time. To cover another call, add a row to the table in queues_test.go.
package queues
