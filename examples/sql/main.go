// An SQL database that refuses a leader which has been replaced.
//
//	go -C examples/sql run .
//
// You see two leaders pay out of one account, one after the other. Then the first one comes back
// too late, and is refused. Package fence/sqlfence does the work; it runs with PostgreSQL, MySQL
// and MariaDB too.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"time"

	_ "modernc.org/sqlite"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/fence/sqlfence"
)

func main() {
	ctx := context.Background()
	node, err := chubby.Open(chubby.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	db, err := sql.Open("sqlite", "file::memory:")
	if err != nil {
		log.Fatal(err)
	}
	db.SetMaxOpenConns(1) // each connection would have its own in-memory database
	setup := []string{sqlfence.Schema, "CREATE TABLE account (balance BIGINT)", "INSERT INTO account VALUES (100)"}
	for _, s := range setup {
		if _, err := db.Exec(s); err != nil {
			log.Fatal(err)
		}
	}
	guard := sqlfence.New("local", "/payer")
	pay := func(who string, l *chubby.Leadership) {
		ctx, cancel := context.WithTimeout(ctx, 30*time.Second) // or an unreachable database blocks the leader
		defer cancel()
		err := guard.Do(ctx, db, l.Sequencer(), withdraw)
		fmt.Printf("%s pays: %v\n", who, err)
	}

	first, err := node.Campaign(ctx, "/payer", []byte("first"))
	if err != nil {
		log.Fatal(err)
	}
	pay("first", first)
	if err := first.Resign(ctx); err != nil { // as if its lease had ended while it was frozen
		log.Fatal(err)
	}
	second, err := node.Campaign(ctx, "/payer", []byte("second"))
	if err != nil {
		log.Fatal(err)
	}
	pay("second", second)
	pay("first", first)
	var balance int
	if err := db.QueryRow("SELECT balance FROM account").Scan(&balance); err != nil {
		log.Fatal(err)
	}
	fmt.Println("balance:", balance)
}

func withdraw(db *sql.Tx) error {
	_, err := db.Exec("UPDATE account SET balance = balance - 10")
	return err
}
