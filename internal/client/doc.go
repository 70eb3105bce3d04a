// Package client is a cell of which this process is no member. A dialled Client stands on it, as a Node's own Client stands
// on package member.
//
//	cell        what a Client wants of its cell, and the attempts that each call is made of
//	link        a stream to each address, and which member is home: the one that is asked
//	allegiance  to which cell the Client belongs; names: members tell where the others are
//	renewal     KeepAlives, which find a way to the cell leader whatever becomes of the home
//	doubt       streams that stand and lead nowhere
//	watch       watches, which go on at the next home
//	list        directories, which come in parts
//	locks       how locks stand
//	manage      what looks after the cell; backup: its state, in parts
//	probe       what a node at an address knows of itself, whatever the others do; needs no Cell
//	line        the way to the cell leader, for a Client that caches
//
// A [Cell] owns its streams and goroutines, and which member is home. It has nothing of the cell's state and keeps no
// promise to anybody: members judge, execute and promise, and leases are counted by the Client.
//
// What crosses the border: a [Config] comes in, calls come through [cell.Cell] with their commands encoded, and the
// [Owner] is told what members tell of their own accord. Members are spoken to in the messages of package wire.
//
// Two things are decided here, and a mistake in them would cost acknowledged writes or a lock: what a call that got no
// answer may say (faultVerdict), and which cell is the Client's (Cell.follow). The arguments stand there and in argument.go.
package client
