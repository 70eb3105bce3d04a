package mirror

import "time"

const (
	saveInterval   = time.Second // the least time between the starts of two saves
	saveShare      = 4           // encoding takes at most one part of the time in so many
	bytesPerSecond = 512 << 10   // the most that is written on average
	freeReads      = 4           // of the whole copy in a row, so that a few errors delay no save
)

// budget limits what saving costs the store and this process. A wait for the store costs nothing.
//
// Changes are paid for before the next save. A copy is paid for only before the next copy, because
// a pause of 20 s after a copy of 10 MB would leave 20 s of writes unsaved. Until the copy is paid
// for, changes get half of the rate.
type budget struct {
	nextSave time.Time
	nextCopy time.Time // when all bytes so far are paid for
	nextRead time.Time // before it, an error leads to no further read of the whole copy

	began    time.Time // of the current save
	encoding time.Duration
}

func (b *budget) begin() {
	b.began, b.encoding = time.Now(), 0
	b.pauseFor(saveInterval)
}

func (b *budget) allowsCopy() bool { return !b.nextCopy.After(b.began) }

func (b *budget) noteEncoding(began time.Time) {
	b.encoding += time.Since(began)
	b.pauseFor(saveShare * b.encoding)
}

func (b *budget) spendOnChanges(size int) {
	cost, debt := costOf(size), max(b.nextCopy.Sub(b.began), 0)
	b.pauseFor(cost + min(cost, debt))
	b.spendOnCopy(size)
}

func (b *budget) spendOnCopy(size int) { b.nextCopy = later(b.nextCopy, b.began).Add(costOf(size)) }

// spendOnRead limits the reads that follow each error, which a read-only store would serve for hours.
// Other reads never wait, so their debt must not add up: it would stop all saves after the next error.
func (b *budget) spendOnRead(size int) {
	debt := min(max(time.Until(b.nextRead), -freeReads*costOf(size)), 0)
	b.nextRead = time.Now().Add(debt + costOf(size))
}

func (b *budget) pauseFor(d time.Duration) { b.nextSave = later(b.nextSave, b.began.Add(d)) }

func costOf(size int) time.Duration { return time.Duration(size) * time.Second / bytesPerSecond }

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
