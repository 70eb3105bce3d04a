// Package trees tests GetTree and ObserveTree in whole cells, on members and on remote clients. It also
// tests that a member does large work for readers in turns, and that small work needs no turn.
//
// The tests run in virtual time. "go run ./bench/clients -readers" shows a crowd in real time.
package trees
