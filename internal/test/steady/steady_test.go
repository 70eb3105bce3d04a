package steady

import (
	"flag"
	"fmt"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby/internal/test/slow"
)

var (
	firstSeed = flag.Uint64("seed", 1, "the first seed for -seeds")
	seeds     = flag.Uint64("seeds", 0, "play each row in this many random settings, instead of the default setting")
)

func TestMain(m *testing.M) {
	slow.CollectGarbageLessOften()
	// A bubble needs less CPU time on one processor. The flag -cpu overrides this.
	runtime.GOMAXPROCS(1)
	m.Run()
}

// sampleRows returns the rows that run even without slow tests.
func sampleRows() []row {
	names := []string{
		"MaxHold", "LockTimesOut", "GetUnderWrites", "SessionClosedInUse",
		"Watch", "CampaignResign", "Semaphore", "ToLeaderForwarded",
	}
	if testing.Short() {
		names = names[:1]
	}
	var sample []row
	for _, name := range names {
		sample = append(sample, findRow(name))
	}
	return sample
}

func findRow(name string) row {
	i := slices.IndexFunc(rows, func(r row) bool { return r.name == name })
	if i < 0 {
		panic("there is no row " + name)
	}
	return rows[i]
}

// runPlay runs a play in a subtest, whose name is that of the row and then variant.
func runPlay(t *testing.T, r row, variant string, s setting) {
	t.Run(r.name+"/"+variant, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { newPlay(t, r, s.fitTo(t, r)).run() })
	})
}

// A client that keeps repeating one call harms neither its own sessions nor another client.
func TestLoadHarmsNobody(t *testing.T) {
	selected := rows
	if testing.Short() || !slow.Enabled() {
		selected = sampleRows()
	}
	if *seeds == 0 {
		for _, r := range selected {
			runPlay(t, r, "default", defaultSetting())
		}
	}
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		for _, r := range selected {
			runPlay(t, r, fmt.Sprint("seed=", seed), drawSetting(r, seed))
		}
	}
}

// Repeated calls are also harmless in a cell without disks, and in a pair with a witness.
func TestOtherTopologiesTolerateRepeatedCalls(t *testing.T) {
	selected, places := sampleRows(), []string{"follower", "remote"}
	if testing.Short() || !slow.Enabled() {
		selected, places = selected[:1], places[:1]
	}
	for _, r := range selected {
		for _, topology := range []string{"diskless", "witness"} {
			for _, place := range places {
				s := defaultSetting()
				s.Topology, s.Place = topology, place
				runPlay(t, r, topology+"/"+place, s)
			}
		}
	}
}
