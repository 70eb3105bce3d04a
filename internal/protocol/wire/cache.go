package wire

import "time"

// Kinds of calls that a cache makes to the Raft leader. They cross the wire: do not renumber.
const (
	KindCacheFill  = FirstClientKind + 16 // a CacheCall; a CacheAnswer
	KindCacheRenew = FirstClientKind + 17 // the same
	KindCachePoll  = FirstClientKind + 18 // the same, when there is something to drop
	KindCached     = FirstRPCKind + 10    // a CachedCall of a member whose client asks that; a CacheAnswer
)

// LocalKinds has the numbers under which these calls travel for a member's own cache, since the
// number of a call decides on its stream. Their responses are encoded as AppendLocalAnswer says.
// They cross the wire: do not renumber.
var LocalKinds = map[Kind]Kind{KindCacheFill: FirstRPCKind + 3, KindCacheRenew: FirstRPCKind + 4, KindCachePoll: FirstRPCKind + 5}

// CachedCall is what a remote client that caches asks the Raft leader by way of another member.
type CachedCall struct {
	Principal string // the client's, as the member knows it
	Kind      Kind   // what it asks
	CacheCall
}

// AppendCachedCall encodes c.
func AppendCachedCall(b []byte, c *CachedCall) []byte {
	return AppendCacheCall(append(putBytes(b, c.Principal), byte(c.Kind)), &c.CacheCall)
}

// ParseCachedCall decodes what AppendCachedCall made.
func ParseCachedCall(b []byte) (CachedCall, error) {
	d := newDecoder(b)
	return finish(&d, CachedCall{Principal: d.string(), Kind: Kind(d.Byte()), CacheCall: d.cacheCall()})
}

// CacheCall is what a caching client or member asks the Raft leader: to fill its cache with an
// entry, to renew its lease, or to be told what to drop. Each carries what the leader has to know.
type CacheCall struct {
	Session uint64 // 0 for a member, which needs none
	Term    uint64 // of the lease under which the client caches; 0 = its cache is empty
	Lease   uint64 // the lease's number in that term
	Dropped uint64 // the client has done all invalidations up to this number
	Path    string // of the entry to fill with
}

// CacheAnswer is the leader's response.
type CacheAnswer struct {
	Term, Lease uint64         // the client's lease with this leader; 0 = none
	Granted     bool           // it is renewed from the sending of the call
	Keep        bool           // the entry is registered: the client may keep it
	Number      uint64         // of the client's newest invalidation when it was
	Drop        []Invalidation // what is to be dropped, in order
	Answer      Answer         // to a fill: the entry. It travels to remote clients only; a member has the entry

	// These travel to members only.
	Lasts time.Duration // how long the lease is that was granted, from the sending of the call
	Index uint64        // to a fill: a state that has everything up to here has what was registered
}

// Invalidation names what a caching client has to drop.
type Invalidation struct {
	Number uint64
	Path   string // "" = everything
}

const invalidationBytes = 8 + 4

// AppendCacheCall encodes c.
func AppendCacheCall(b []byte, c *CacheCall) []byte {
	b = le.AppendUint64(b, c.Session)
	b = le.AppendUint64(b, c.Term)
	b = le.AppendUint64(b, c.Lease)
	b = le.AppendUint64(b, c.Dropped)
	return putBytes(b, c.Path)
}

// ParseCacheCall decodes what AppendCacheCall made.
func ParseCacheCall(b []byte) (CacheCall, error) {
	d := newDecoder(b)
	return finish(&d, d.cacheCall())
}

func (d *decoder) cacheCall() CacheCall {
	return CacheCall{Session: d.Uint64(), Term: d.Uint64(), Lease: d.Uint64(), Dropped: d.Uint64(), Path: d.string()}
}

// AppendCacheAnswer encodes a.
func AppendCacheAnswer(b []byte, a *CacheAnswer) []byte {
	return AppendAnswer(appendGrant(b, a), &a.Answer)
}

// AppendLocalAnswer encodes a for a member's own cache.
func AppendLocalAnswer(b []byte, a *CacheAnswer) []byte {
	return le.AppendUint64(le.AppendUint64(appendGrant(b, a), uint64(a.Lasts)), a.Index)
}

// appendGrant encodes the fields that travel to both.
func appendGrant(b []byte, a *CacheAnswer) []byte {
	b = le.AppendUint64(b, a.Term)
	b = le.AppendUint64(b, a.Lease)
	b = putBool(b, a.Granted)
	b = putBool(b, a.Keep)
	b = le.AppendUint64(b, a.Number)
	b = le.AppendUint32(b, uint32(len(a.Drop)))
	for _, i := range a.Drop {
		b = le.AppendUint64(b, i.Number)
		b = putBytes(b, i.Path)
	}
	return b
}

// ParseCacheAnswer decodes what AppendCacheAnswer made. Contents alias b.
func ParseCacheAnswer(b []byte) (CacheAnswer, error) {
	d := newDecoder(b)
	a := d.grant()
	a.Answer = d.answer()
	return finish(&d, a)
}

// ParseLocalAnswer decodes what AppendLocalAnswer made.
func ParseLocalAnswer(b []byte) (CacheAnswer, error) {
	d := newDecoder(b)
	a := d.grant()
	a.Lasts, a.Index = d.duration(), d.Uint64()
	return finish(&d, a)
}

func (d *decoder) grant() CacheAnswer {
	a := CacheAnswer{Term: d.Uint64(), Lease: d.Uint64(), Granted: d.Bool(), Keep: d.Bool(), Number: d.Uint64()}
	a.Drop = list(d, invalidationBytes, func() Invalidation { return Invalidation{Number: d.Uint64(), Path: d.string()} })
	return a
}
