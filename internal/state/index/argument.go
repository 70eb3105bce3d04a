package index

// # The index in front of the tree
//
// If Options.Map is ConcurrentMap or SyncMap, State.Get looks into a concurrent map from path to
// record before it walks the tree. Successive states share one map, and a state from a snapshot
// brings a new one. A reader reaches the map only through a state. The map is a hint, and a read
// through it returns the reader's own state, old or new, for three reasons:
//
//   - Publish writes the map before any reader can have the new state. So a reader never finds a
//     record that is older than its state.
//   - The reader gets its state before it looks into the map. In the other order, the record could
//     be older than the state, and be mistaken for the state's own.
//   - If the record is missing or above the state's revision, the reader uses the tree. A change
//     gives an entry the revision of its command. So a record at or below the state's revision has
//     not changed since that state, and is the one in its tree. If a later command deleted the
//     path, or deleted and recreated it, the record is missing or above.
//
// TestIndexContract reads new and old states after random batches, with each kind of map.
// TestIndexRace reads beside a writer that never pauses. They fail if the map is written a batch
// late, if revisions are not compared, or if deleted paths stay. Node.Check verifies the map in a
// running node. Nodes of one cell may use different kinds: TestHistory runs all three.
