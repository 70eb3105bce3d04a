// Package mixed tests cells in which real processes of the last release and of the checkout work
// together. Run it with ".ci/run mixed", which builds both from git; a plain "go test" runs only the
// test of the checks.
//
// Each process is the program in the folder service. It writes keys, competes for a lock and stands
// in an election, and records what it does in one file, the ledger. The ledger is the protected
// resource: it checks no fencing token, so it shows whether two holders have worked at the same time.
//
// No two holders may overlap. A lost cell without disks may drop only those acknowledged writes that its
// survivor had not applied, or that a Raft leader of the last release had not saved.
//
// The step compiles this package and the service against both releases. So their files, other than
// the tests, may use only what both releases have.
package mixed
