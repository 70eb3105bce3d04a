// Package queues tests that every call that can queue recovers from a disturbance while calls with
// deadlines keep arriving. A queue that serves each call just before its deadline, or that is slower
// when it is long, can stay broken after the cause has gone.
//
// It also tests that remote and forwarded writes end in a queue that is longer than every timeout on
// their way, and that a member counts the writes whose deadlines pass in a queue. Renewals and
// new sessions must not starve behind other calls.
//
// The tests run in virtual time. To cover another call, add a row to the table in queues_test.go.
package queues
