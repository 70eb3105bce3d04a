package sqlwitness

import (
	"context"
	"database/sql"
	"sync/atomic"
)

// PostgreSQL tries to compress each row above 2 KB. Its default method gives up on hexadecimal text only near the end,
// which takes two thirds of the server's time for a save. LZ4 is over at once.
const (
	lz4BytesMin = 2000
	hasLZ4SQL   = `SELECT count(*) FROM pg_settings WHERE name = 'default_toast_compression' AND enumvals::text LIKE '%lz4%'`
	// useLZ4SQL continues a WHERE clause. The setting lasts for this statement alone, and yields to that of the column.
	useLZ4SQL = ` AND set_config('default_toast_compression', 'lz4', true) = 'lz4'`
)

// lz4Clause remembers whether the server has LZ4. After a failed update it asks again, because the server may be another.
type lz4Clause struct{ known atomic.Pointer[string] }

// choose returns useLZ4SQL or "". An error only costs speed.
func (l *lz4Clause) choose(ctx context.Context, row *Register, size int) (clause string) {
	if size < lz4BytesMin {
		return ""
	} else if known := l.known.Load(); known != nil {
		return *known
	}
	var has bool
	if row.pool.run(ctx, func(c *sql.Conn) error { return c.QueryRowContext(ctx, hasLZ4SQL).Scan(&has) }) == nil && has {
		clause = useLZ4SQL
	}
	l.known.Store(&clause)
	return clause
}
