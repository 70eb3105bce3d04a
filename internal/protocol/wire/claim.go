package wire

import "crypto/sha256"

// ClaimOf returns what a client that has used a cell with the given name sends as Hello.Cell. An empty
// node of that name then knows that this is no first start. It has no cell ID to compare with.
func ClaimOf(name string) CellID {
	sum := sha256.Sum256([]byte(name))
	return CellID(sum[:])
}
