package chubbycmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
)

// entriesAtOnce is how many entries a listChooser works on at the same time, so that their writes
// share the syncs of the cell.
const entriesAtOnce = 32

// listChooser gives other lists to a directory, with or without the entries below it. The cell has
// no command for that, so it is not one step. After an interruption the same call does the rest.
type listChooser struct {
	client  *chubby.Client
	timeout time.Duration   // of each call: the time for a tree depends on its size
	chosen  chubby.ACLNames // "" = this list stays

	changed atomic.Int64 // entries that got the chosen lists
}

// chooseOne changes the entry at path, and keeps the lists of everything below it. old are the lists
// that count at path now. It returns ErrPermission in unkept if it could not see to every child.
//
// An entry that is older than the lists of the cell has none of its own, nor have the entries that
// were made in it. They follow their nearest ancestor, so they would change with path. So each
// child first gets as its own the lists that it has now. The entries below a child follow the child.
func (l *listChooser) chooseOne(ctx context.Context, path string, old chubby.ACLNames) (unkept, err error) {
	next := withChosen(old, l.chosen)
	if next != old {
		unkept = l.keepChildren(ctx, path, old)
	}
	if unkept != nil && !errors.Is(unkept, chubby.ErrPermission) {
		return nil, unkept
	}
	return unkept, l.setLists(ctx, path, next)
}

func (l *listChooser) keepChildren(ctx context.Context, dir string, old chubby.ACLNames) error {
	children, err := l.listChildren(ctx, dir)
	if err != nil {
		return err
	}
	mayFollow := func(chosen, ofDir, ofChild string) bool { return chosen != "" && ofChild == ofDir }
	return forEachEntry(children, func(path string) error {
		has, err := l.getLists(ctx, path)
		if err != nil {
			return err
		}
		if mayFollow(l.chosen.Read, old.Read, has.Read) ||
			mayFollow(l.chosen.Write, old.Write, has.Write) ||
			mayFollow(l.chosen.ChangeACL, old.ChangeACL, has.ChangeACL) {
			return l.setLists(ctx, path, has)
		}
		return nil
	})
}

// chooseTree changes the entry at root and all entries below it. It goes on where it lacks a right,
// and returns ErrPermission at the end.
//
// A round lists the tree and then changes it from the deepest entries up, because the new lists may
// take the caller's rights away. The next round finds the entries that were made meanwhile, and
// those that only the new lists let the caller see.
func (l *listChooser) chooseTree(ctx context.Context, root string) error {
	seen := make(map[string]bool)
	listed := make(map[string]bool) // directories that some round could list
	var denied error
	for {
		levels, hidden, err := l.listTree(ctx, root, listed)
		if err != nil {
			return err
		}
		before := l.changed.Load()
		for _, level := range slices.Backward(levels) {
			level = slices.DeleteFunc(level, func(e chubby.Entry) bool { return seen[e.Path] })
			for _, e := range level {
				seen[e.Path] = true
			}
			err := forEachEntry(level, func(path string) error { return l.chooseEntry(ctx, path) })
			if err != nil && !errors.Is(err, chubby.ErrPermission) {
				return err
			}
			denied = cmp.Or(denied, err)
		}
		if l.changed.Load() == before {
			return cmp.Or(denied, hidden)
		}
	}
}

func (l *listChooser) chooseEntry(ctx context.Context, path string) error {
	old, err := l.getLists(ctx, path)
	next := withChosen(old, l.chosen)
	if err != nil || next == old {
		return err
	}
	if err := l.setLists(ctx, path, next); err != nil {
		return err
	}
	l.changed.Add(1)
	return nil
}

// listTree returns root and the entries below it, by their depth. It notes in listed the directories
// that it could list. hidden is the refusal of a directory that is not among them.
func (l *listChooser) listTree(ctx context.Context, root string, listed map[string]bool) (levels [][]chubby.Entry, hidden, err error) {
	level := []chubby.Entry{{Path: root, Stat: chubby.Stat{Dir: true}}}
	for len(level) > 0 {
		levels = append(levels, level)
		var below []chubby.Entry
		for _, e := range level {
			if !e.Stat.Dir {
				continue
			}
			children, err := l.listChildren(ctx, e.Path)
			switch {
			case err == nil:
				listed[e.Path] = true
				below = append(below, children...)
			case !errors.Is(err, chubby.ErrPermission):
				return nil, nil, err
			case !listed[e.Path]:
				hidden = cmp.Or(hidden, err)
			}
		}
		level = below
	}
	return levels, hidden, nil
}

// listChildren returns the children of a directory. A file has none, nor has what is gone.
func (l *listChooser) listChildren(ctx context.Context, dir string) (children []chubby.Entry, err error) {
	ctx, cancel := context.WithTimeout(ctx, l.timeout)
	defer cancel()
	for e, err := range l.client.Children(ctx, dir, chubby.ListOptions{}) {
		if err != nil {
			return nil, ignore(err, chubby.ErrNotDir, chubby.ErrNotFound)
		}
		children = append(children, e)
	}
	return children, nil
}

func (l *listChooser) getLists(ctx context.Context, path string) (chubby.ACLNames, error) {
	ctx, cancel := context.WithTimeout(ctx, l.timeout)
	defer cancel()
	info, err := l.client.ACLInfo(ctx, path)
	return info.Names, err
}

func (l *listChooser) setLists(ctx context.Context, path string, names chubby.ACLNames) error {
	ctx, cancel := context.WithTimeout(ctx, l.timeout)
	defer cancel()
	_, err := l.client.SetACL(ctx, path, names)
	return err
}

// explain turns the error of chooseTree into one that does not say "nothing happened" after a part
// of the tree has changed.
func (l *listChooser) explain(err error) error {
	changed := l.changed.Load()
	switch {
	case err == nil || changed == 0:
		return err
	case errors.Is(err, chubby.ErrPermission):
		return exitError{exitNotPermitted, fmt.Sprintf("%v; %d other entries have the new lists", err, changed)}
	}
	return exitError{exitPerhaps, fmt.Sprintf("%v; %d entries have the new lists: type it again for the rest", err, changed)}
}

func withChosen(names, chosen chubby.ACLNames) chubby.ACLNames {
	return chubby.ACLNames{
		Read:      cmp.Or(chosen.Read, names.Read),
		Write:     cmp.Or(chosen.Write, names.Write),
		ChangeACL: cmp.Or(chosen.ChangeACL, names.ChangeACL),
	}
}

// forEachEntry calls do for entriesAtOnce entries at a time. It ignores entries that are gone, goes
// on after ErrPermission and returns it at the end, and stops at any other error.
func forEachEntry(entries []chubby.Entry, do func(path string) error) error {
	var denied error
	for part := range slices.Chunk(entries, entriesAtOnce) {
		errs := make([]error, len(part))
		var wg sync.WaitGroup
		for i, e := range part {
			wg.Go(func() { errs[i] = ignore(do(e.Path), chubby.ErrNotFound) })
		}
		wg.Wait()
		for _, err := range errs {
			if err != nil && !errors.Is(err, chubby.ErrPermission) {
				return err
			}
			denied = cmp.Or(denied, err)
		}
	}
	return denied
}
