// Package steady repeats one ordinary call in a healthy cell, for more than two leases of virtual
// time, and checks that nobody suffers: not a leader on the same client, not an idle session, and not
// another client. A test of a single call misses such harm, because the harm builds up over a lease.
//
// A row (rows_test.go) is the call to repeat. A setting (settings_test.go) says in which cell the row
// runs, on which client, and how fast. A play is one row in one setting, and every play must pass the
// same checks (checks_test.go). harms_test.go shows that each check can fail.
//
// To cover another call, add a row to the table in rows_test.go:
//
//	{name: "Stat", call: func(x turn) error { return errOf(x.Stat(x, "/data/file")) }},
//
// x is both the client and the context; turn_test.go says what else it offers. Run these commands in
// this folder:
//
//	go test                                  a sample of the rows
//	go test -run Load                        every row, in the default setting
//	go test -run 'Load/^Stat$' -seeds 20     one row, in 20 random settings
//	go test -run Load -seed 100 -seeds 20    every row, with the seeds 100 to 119
//	go test -run Load -set '{"Rate":1000}'   every row, with some fields of the setting replaced
//	go test -run HeapStays -calls 2000       every row, for leaks of memory
//
// A seed determines the setting, but not Raft's timers or the order in which goroutines run. So a
// failure may need -count to repeat.
package steady
