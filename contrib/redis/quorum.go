package redisfence

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	patience     = 5 * time.Second       // for a replica that has kept up so far
	demotionTime = 20 * time.Second      // Sentinel turns a former primary into a replica after about 11 s
	waitUnit     = 10 * time.Millisecond // of quorum.waited in the record
	layoutLife   = 24 * time.Hour        // after that, one more call waits for the same missing replica
)

// quorum is what the record says about the replicas. Older programs write zeros there.
type quorum struct {
	replicas int           // how many have kept up, so that the next call must reach as many
	waited   time.Duration // how long calls have waited in vain for those since then
}

// putInto returns stamp with q in the six digits that follow the token: two for the replicas, and four for the wait.
func (q quorum) putInto(stamp string) string {
	digits := strconv.Itoa(1_00_0000 + min(q.replicas, 99)*1_0000 + int(min(q.waited, demotionTime)/waitUnit))
	if digits[1:] == stamp[42:48] {
		return stamp
	}
	return stamp[:42] + digits[1:] + stamp[48:]
}

// mayGiveUp reports whether calls have waited long enough to do without a replica. Sentinel may have promoted that
// replica, so Sentinel must name the primary, or have had the time to demote the server of conn. A client that
// Sentinel sends elsewhere drops its connections, so the touch that lowers the quorum cannot reach a former primary.
func (c call) mayGiveUp(ctx context.Context, conn redis.Scripter, waited time.Duration) bool {
	switch {
	case waited < patience:
		return false
	case waited >= demotionTime:
		return true
	case usesSentinel(c.db):
		return askSentinel(ctx, c.db)
	}
	sentinels, err := conn.Eval(ctx, countSentinels, []string{c.record}).Int()
	return err == nil && sentinels == 0
}

const (
	// countSentinels is a script, because many proxies refuse PUBSUB. Sentinels subscribe on each server that they watch.
	countSentinels = `return redis.pcall('PUBSUB', 'NUMSUB', '__sentinel__:hello')[2] or 0`

	// presentReplica matches a line of INFO for a replica that has loaded its copy, and has just reported its offset.
	// The lag can be -1, because Redis subtracts the times of two clocks.
	presentReplica = `state=online,offset=[1-9][0-9]*,lag=[-]?[01][^0-9]`

	// readLayout returns how many replicas are present, the server's layout, and the milliseconds since a call first
	// saw that layout. The layout changes whenever a replica comes, goes or responds again, and the counts of
	// synchronizations keep an earlier layout from returning. The clock is a key that expires after ARGV[1] ms.
	// There is no such key in a cluster, where it would need the record's slot, or if the user may not write it.
	readLayout = `local info, stats = redis.call('INFO', 'replication'), redis.call('INFO', 'stats')
		local others, present = info:gsub('` + presentReplica + `', '')
		local layout = info:match('master_replid:%x+') .. info:match('connected_slaves:%d+') ..
			stats:match('sync_full:%d+') .. stats:match('sync_partial_ok:%d+') .. ' ' .. present
		for offset in others:gmatch('state=online,offset=%d+') do layout = layout .. offset end
		layout = redis.sha1hex(layout)
		local clock, age = 'chubby:layout:' .. layout, 0
		if not redis.call('INFO', 'cluster'):find('cluster_enabled:1') then
			redis.pcall('SET', clock, '', 'NX', 'PX', ARGV[1])
			local left = redis.pcall('PTTL', clock)
			if type(left) == 'number' and left > 0 then age = ARGV[1] - left end
		end
		return present .. ' ' .. layout .. ' ' .. age`
)

// layouts has the time at which the process first saw each layout, for servers that lack the key of readLayout.
// It belongs to the process, because each record has its own Guard. A timer removes each entry after layoutLife.
var layouts sync.Map

// measureAbsence returns how many replicas are present, and for how long at least all others have been absent.
// So one wait serves all records of a server. After an error, the absence is zero, and the record waits by itself.
func (c call) measureAbsence(ctx context.Context) (present int, absence time.Duration) {
	var layout string
	reply, _ := c.db.Eval(ctx, readLayout, []string{c.record}, layoutLife.Milliseconds()).Text()
	if _, err := fmt.Sscan(reply, &present, &layout, &absence); err != nil {
		return 0, 0
	}
	since, isKnown := layouts.LoadOrStore(layout, time.Now())
	if !isKnown {
		time.AfterFunc(layoutLife, func() { layouts.Delete(layout) })
	}
	return present, max(absence*time.Millisecond, time.Since(since.(time.Time)))
}
