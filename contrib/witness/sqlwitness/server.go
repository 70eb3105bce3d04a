package sqlwitness

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
)

// dialectSQL works in every database. Only MySQL and MariaDB execute the first comment, and only PostgreSQL
// nests the second.
const dialectSQL = `SELECT 0 /*! + 1 */ + 1 /* /* */ -- */ + 2`

// dialect is a result of dialectSQL.
type dialect int

const (
	sqlite dialect = 1 + iota
	mysql
	postgres
)

// isReadOnlySQL has an expression that is true on a standby, and on a primary that has been demoted.
var isReadOnlySQL = map[dialect]string{
	postgres: `current_setting('transaction_read_only') = 'on'`,
	mysql:    `REPLACE(CONCAT(@@read_only, @@innodb_read_only), 'OFF', '0') <> '00'`,
}

const (
	// defaultSchemaSQL ignores SET search_path and SET ROLE, which another client of a pooler may have left in the
	// session. NULL resets a setting for this statement, and the empty prefix makes that happen before the search.
	defaultSchemaSQL = `SELECT relnamespace::regnamespace::text, false, 1 FROM pg_class WHERE oid = (SELECT to_regclass(
		left(set_config('role', NULL, true) || set_config('search_path', NULLIF($1, ''), true), 0) || 'chubby_witness'))`
	// sessionSchemaSQL also says whether SET search_path or SET ROLE may have chosen the table, and among how many.
	// A role that the user has by default, from ALTER ROLE, is no such choice.
	sessionSchemaSQL = `SELECT relnamespace::regnamespace::text,
		setting <> reset_val OR current_user <> session_user AND relnamespace = to_regnamespace(quote_ident(current_user))
			AND current_setting('role') <> set_config('role', NULL, true),
		(SELECT count(*) FROM pg_class WHERE relname = 'chubby_witness')
		FROM pg_class, pg_settings WHERE oid = to_regclass('chubby_witness') AND name = 'search_path'`
	// databaseSQL is MySQL's form of the two. There, usesSQL tells whether USE may have chosen the table.
	databaseSQL = `SELECT COALESCE(DATABASE(), ''), false, count(*) FROM information_schema.tables
		WHERE table_name = 'chubby_witness'`
	usesSQL    = `SHOW SESSION STATUS LIKE 'Com_change_db'`
	hasRowsSQL = `SELECT ` + lockWaitHint + ` count(*) > 0 FROM chubby_witness
		WHERE name IN ('%[1]s.head', '%[1]s.copy', '%[1]s.changes')`
)

var (
	errNoTable = errors.New("the table chubby_witness does not exist")
	errStandby = errors.New("the server has become read-only, so its rows may be old")
)

// server is what a mirror has learned about its database.
type server struct {
	ownsSessions bool   // no program sets anything in them
	searchPath   string // from the URL
	dialect      atomic.Pointer[dialect]
	table        atomic.Pointer[table]
	// hasWritable says that a connection has led to a primary. Only until then may reads go to a standby, as for a
	// backup. Afterwards one connection could show the newest head, and another one old keys.
	hasWritable atomic.Bool
}

// table is where a mirror has its rows. The zero table is whichever the session finds.
type table struct {
	dialect dialect
	schema  string // quoted in PostgreSQL, and not in MySQL
}

// qualify returns a statement that means the same table in every session.
func (t table) qualify(statement string) string {
	if t.schema == "" {
		return statement
	}
	schema := t.schema
	if t.dialect == mysql {
		schema = "`" + strings.ReplaceAll(schema, "`", "``") + "`"
	}
	return strings.Replace(statement, "chubby_witness", schema+".chubby_witness", 1)
}

// findTable returns the table of the mirror with this name. The first result holds for good.
func (s *server) findTable(ctx context.Context, p pool, name string) (table, error) {
	if s.table.Load() == nil {
		err := p.run(ctx, func(c *sql.Conn) error {
			t, err := s.askTable(ctx, c, name)
			if err == nil {
				s.table.CompareAndSwap(nil, &t)
			}
			return err
		})
		if err != nil {
			return table{}, tableError(err)
		}
	}
	return *s.table.Load(), nil
}

// askTable refuses a table that a request of the program may have chosen, unless the mirror is there already.
func (s *server) askTable(ctx context.Context, c *sql.Conn, name string) (t table, err error) {
	if err := c.QueryRowContext(ctx, dialectSQL).Scan(&t.dialect); err != nil {
		return t, err
	}
	s.dialect.Store(new(t.dialect))
	query, args := databaseSQL, []any(nil)
	switch {
	case t.dialect == postgres && s.ownsSessions:
		query, args = defaultSchemaSQL, []any{s.searchPath}
	case t.dialect == postgres:
		query = sessionSchemaSQL
	case t.dialect != mysql:
		return t, nil
	}
	var hasMoved, hasRows bool
	var tables, uses int
	if err = c.QueryRowContext(ctx, query, args...).Scan(&t.schema, &hasMoved, &tables); errors.Is(err, sql.ErrNoRows) {
		return t, errNoTable
	}
	if err == nil && t.dialect == mysql && tables > 1 && !s.ownsSessions {
		err = c.QueryRowContext(ctx, usesSQL).Scan(new(string), &uses)
	}
	if err == nil { // In MySQL, this also shows that the table exists.
		err = c.QueryRowContext(ctx, t.qualify(fmt.Sprintf(hasRowsSQL, name))).Scan(&hasRows)
	}
	if err == nil && (hasMoved || uses > 0) && tables > 1 && !hasRows {
		err = fmt.Errorf("SET or USE has led this connection to %s, and other schemas have the table too, so a second cell "+
			"could begin here; name the schema in the connection string, or open the mirror by its URL", t.schema)
	}
	if err == nil && !hasRows && t.dialect == postgres && s.ownsSessions && s.searchPath == "" {
		err = checkSessionTable(ctx, c, name, t)
	}
	return t, err
}

// checkSessionTable refuses to begin a mirror in the default table if a pooler leads to another table that has it.
func checkSessionTable(ctx context.Context, c *sql.Conn, name string, byDefault table) error {
	t := table{dialect: postgres}
	var hasRows bool
	err := c.QueryRowContext(ctx, sessionSchemaSQL).Scan(&t.schema, new(bool), new(int))
	if errors.Is(err, sql.ErrNoRows) || t == byDefault {
		return nil
	}
	if err == nil {
		err = c.QueryRowContext(ctx, t.qualify(fmt.Sprintf(hasRowsSQL, name))).Scan(&hasRows)
	}
	if hasRows {
		return fmt.Errorf("the default schema %s lacks this mirror, but SET has led this connection to %s, which has it, "+
			"so a second cell could begin here; add search_path=SCHEMA to the URL", byDefault.schema, t.schema)
	}
	return err
}

// isRemote reports whether the mirror knows that connections lead to a server. A witness never asks.
func (s *server) isRemote() bool {
	return s != nil && s.dialect.Load() != nil && *s.dialect.Load() != sqlite
}

// check reports whether conn responds, and can write. In PostgreSQL, a read-only session also ends itself,
// because PgBouncer and pgxpool would keep it after conn is closed.
func (s *server) check(conn *sql.Conn) bool {
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	var isReadOnly bool
	var err error
	switch d := s.dialect.Load(); {
	case d != nil && *d == postgres:
		_, err = conn.ExecContext(ctx, `SELECT pg_terminate_backend(pg_backend_pid()) WHERE `+isReadOnlySQL[postgres])
	case d != nil && *d == mysql:
		err = conn.QueryRowContext(ctx, `SELECT `+isReadOnlySQL[mysql]).Scan(&isReadOnly)
	default:
		err = conn.PingContext(ctx)
	}
	return err == nil && !isReadOnly
}

// drop closes a connection on which a statement has failed.
func (s *server) drop(conn *sql.Conn) {
	s.check(conn)
	discard(conn)
}
