package session

import "iter"

// pathIndex has a set of values for each path, so that a question about one lock costs the same
// however many other locks the process uses. The zero value is empty. The zero T cannot be stored.
type pathIndex[T comparable] struct {
	paths map[string]pathValues[T] // each until its last value is removed
}

// pathValues keeps one value outside the map, so that an uncontended lock allocates nothing.
type pathValues[T comparable] struct {
	one  T // zero if it has been removed
	more map[T]struct{}
}

// add stores a value that path does not have yet.
func (x *pathIndex[T]) add(path string, value T) {
	var none T
	at := x.paths[path]
	switch {
	case at.one == none:
		at.one = value
	case at.more == nil:
		at.more = map[T]struct{}{value: {}}
	default:
		at.more[value] = struct{}{}
	}
	if x.paths == nil {
		x.paths = make(map[string]pathValues[T])
	}
	x.paths[path] = at
}

func (x *pathIndex[T]) remove(path string, value T) {
	var none T
	at := x.paths[path]
	if at.one == value {
		at.one = none
	}
	delete(at.more, value)
	if at.one == none && len(at.more) == 0 {
		delete(x.paths, path)
	} else {
		x.paths[path] = at
	}
}

// valuesAt yields the values of path, in no order.
func (x *pathIndex[T]) valuesAt(path string) iter.Seq[T] {
	return func(yield func(T) bool) {
		var none T
		at := x.paths[path]
		if at.one != none && !yield(at.one) {
			return
		}
		for value := range at.more {
			if !yield(value) {
				return
			}
		}
	}
}
