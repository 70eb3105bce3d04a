package celltest

import (
	"bytes"
	"fmt"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
)

func apiTTL(s *apiCase) {
	const ttl = 10 * time.Second
	path, start := s.dir+"/a", time.Now()
	st, err := s.c.Create(s.ctx(), path, []byte("1"), chubby.CreateOptions{TTL: ttl})
	s.is("Create", err, nil)
	equal(s, "TTL", st.TTL, ttl)
	for _, c := range []*chubby.Client{s.c, s.other} {
		e, err := c.Get(s.ctx(), path)
		s.is("Get", err, nil)
		equal(s, "Stat", e.Stat, st)
		list, err := c.List(s.ctx(), s.dir)
		s.is("List", err, nil)
		equal(s, "children", len(list), 1)
		equal(s, "Stat of the child", list[0].Stat, st)
	}
	r, err := s.c.Txn(s.ctx(), chubby.Txn{Then: []chubby.Op{chubby.OpCreate(s.dir+"/b", nil, chubby.CreateOptions{TTL: ttl})}})
	s.is("Txn", err, nil)
	equal(s, "TTL in a Txn", r.Entries[0].Stat.TTL, ttl)
	st, err = s.c.CompareAndSwap(s.ctx(), path, []byte("1"), []byte("2"))
	s.is("CompareAndSwap", err, nil)
	equal(s, "TTL after CompareAndSwap", st.TTL, ttl)
	r, err = s.c.Txn(s.ctx(), chubby.Txn{Then: []chubby.Op{chubby.OpGet(s.dir), chubby.OpSet(path, []byte("2"))}})
	s.is("Txn", err, nil)
	equal(s, "TTL of the directory", r.Entries[0].Stat.TTL, 0)
	equal(s, "TTL after OpSet", r.Entries[1].Stat.TTL, ttl)
	st, err = s.c.Set(s.ctx(), path, []byte("2"), chubby.IfExists())
	s.is("Set", err, nil)
	equal(s, "TTL after Set", st.TTL, ttl)
	for _, o := range []chubby.CreateOptions{{TTL: -1}, {TTL: time.Second - 1}, {TTL: 87_601 * time.Hour}, {TTL: ttl, Dir: true}, {TTL: ttl, Ephemeral: true}} {
		_, err := s.c.Create(s.ctx(), s.dir+"/c", nil, o)
		s.is(fmt.Sprintf("Create with %+v", o), err, chubby.ErrBadOptions)
		_, err = s.c.Txn(s.ctx(), chubby.Txn{Then: []chubby.Op{chubby.OpCreate(s.dir+"/c", nil, o)}})
		s.is(fmt.Sprintf("Txn with %+v", o), err, chubby.ErrBadOptions)
	}
	told := false
	for e, err := range s.c.Watch(s.ctx(), s.dir, chubby.WatchOptions{}) {
		s.is("Watch", err, nil)
		if err != nil || e.Kind == chubby.EventDeleted && e.Path == path {
			told = err == nil
			break
		}
	}
	equal(s, "the end was told", told, true)
	wantBetween(s.T, s.name+": ended", time.Since(start), ttl, ttl+ttl/50+2*time.Second)
	_, err = s.c.Get(s.ctx(), path)
	s.is("Get afterwards", err, chubby.ErrNotFound)
	_, err = s.c.Set(s.ctx(), path, nil, chubby.IfExists())
	s.is("Set afterwards", err, chubby.ErrNotFound)
}

func apiContents(s *apiCase) {
	want := map[string]string{}
	for i := range 20 {
		path, data := fmt.Sprintf("%s/%02d", s.dir, i), strings.Repeat("x", i)
		_, err := s.other.Set(s.ctx(), path, []byte(data))
		s.is("Set", err, nil)
		want[path] = data
	}
	_, err := s.other.Create(s.ctx(), s.dir+"/dir", nil, chubby.CreateOptions{Dir: true})
	s.is("Create", err, nil)
	check := func(what string, list []chubby.Entry) {
		equal(s, what, len(list), len(want)+1)
		for i, e := range list {
			data, file := want[e.Path]
			if string(e.Data) != data || file != (e.Data != nil) || file == e.Stat.Dir || i > 0 && list[i-1].Path >= e.Path {
				s.Errorf("%s: %s: %+v", s.name, what, e)
			}
		}
	}
	list, err := s.c.ListContents(s.ctx(), s.dir)
	s.is("ListContents", err, nil)
	check("ListContents", list)
	children := func() (list []chubby.Entry, err error) {
		for e, err := range s.c.Children(s.ctx(), s.dir, chubby.ListOptions{Contents: true}) {
			if err != nil {
				return list, err
			}
			list = append(list, e)
		}
		return list, nil
	}
	list, err = children()
	s.is("Children", err, nil)
	check("Children", list)

	// Add more data than fits into one response.
	for i := range 7 {
		path, data := fmt.Sprintf("%s/large%d", s.dir, i), bytes.Repeat([]byte{'a' + byte(i)}, 200<<10)
		_, err := s.other.Set(s.ctx(), path, data)
		s.is("Set", err, nil)
		want[path] = string(data)
	}
	_, err = s.c.ListContents(s.ctx(), s.dir)
	s.is("ListContents of too much", err, chubby.ErrTooLarge)
	list, err = children()
	s.is("Children of much", err, nil)
	check("Children of much", list)

	_, err = s.c.ListContents(s.ctx(), s.dir+"/none")
	s.is("ListContents of nothing", err, chubby.ErrNotFound)
	_, err = s.c.ListContents(s.ctx(), s.dir+"/00")
	s.is("ListContents of a file", err, chubby.ErrNotDir)
	_, err = s.c.ListContents(s.ctx(), s.dir+"//00")
	s.is("ListContents of a bad path", err, chubby.ErrBadPath)
}
