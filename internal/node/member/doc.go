// Package member does a node's work in its cell. It brings commands into the log, serves linearizable reads, and runs raft. While the
// node is the cell leader, it runs a term of package leadership. Config has what it needs of the node around it.
//
//	propose, queue, batch, offer   the way of a command into the log; forward: the same through the cell leader
//	cachewait                      commands that wait until clients have dropped what they cached
//	read, freshness                linearizable reads, and the age of what FastGet reads
//	localcache, recentreads        repeated reads, from memory while another node leads
//	applied                        the state that is applied here, and the order in which others hear of it
//	serve, sessionid, ask, manage  calls of Clients, of members that ask for a change, and of operators
//	track, heartbeat, detector     who leads the cell; the leader's heartbeats; noticing a dead leader
//	raft, raftlog, compactor       raft's configuration, its log, and when snapshots are taken
//	diskspace, leave               a disk that fills up; members that are closed at the same moment
//	listener, status               what package monitor and Status learn of all this
//
// argument.go says why all this is safe, and what happens when a leader dies or a disk fails. The state machine, with locks and their
// lock-delays, is in package state. The deadlines of sessions and lock-delays are in package leadership.
package member
