// A scheduler that runs in three processes, each job once.
package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/recipes"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: gocron a|b|c")
	}
	id := os.Args[1]
	peers := map[string]string{"a": "127.0.0.1:7101", "b": "127.0.0.1:7102", "c": "127.0.0.1:7103"}
	node, err := chubby.Open(chubby.Options{
		ID:             id,
		Listen:         peers[id],
		Peers:          peers,
		Dir:            "state-" + id, // one directory for each process; keep it across restarts
		ReleaseOnCrash: true,          // a process that crashes in a job does not hold up the next run
		Logger:         slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	if err := node.WaitReady(context.Background()); err != nil {
		log.Fatal(err)
	}

	const every = 5 * time.Second
	once, err := recipes.NewLocker[gocron.Lock](node.Client, "/jobs", every*9/10)
	if err != nil {
		log.Fatal(err)
	}
	scheduler, err := gocron.NewScheduler()
	if err != nil {
		log.Fatal(err)
	}
	report := gocron.NewTask(func() { fmt.Println(time.Now().Format(time.TimeOnly), "report, by", id) })
	_, err = scheduler.NewJob(gocron.DurationJob(every), report,
		gocron.WithName("report"), gocron.WithDistributedJobLocker(once))
	if err != nil {
		log.Fatal(err)
	}
	scheduler.Start()
	<-node.Done() // after a fault: without its node the process could run no job
	log.Fatal(node.Err())
}
