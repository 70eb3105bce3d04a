package main

// knownVersions lists the Go releases with which replay is known to be deterministic. A release can
// add a source of nondeterminism even though all edits still apply. So add a release here only if
// "go test ./internal/test/replay -long" and the step "replay" of .ci/run pass with it.
var knownVersions = []string{"go1.27"}

// edit changes a file of the standard library. It adds no line, so stack traces stay true.
type edit struct {
	file string // below GOROOT/src; it may have a *
	old  string // a regular expression that must match
	new  string // its replacement, in which $0 is the match
}

// matchFuncHead returns an expression for the first line of a function.
func matchFuncHead(name string) string { return `(?m)^func ` + name + `\(.*\{$` }

const (
	yield      = `replayMaybeYield(sys.GetCallerPC());`
	importSys  = `$0; import "internal/runtime/sys"`
	sourceName = `(?m)^(//go:linkname runtime_rand runtime)\.rand$`
)

// edits make the standard library call the functions that the files in std add.
var edits = []edit{
	// Only one goroutine of a bubble runs at a time, and the seed chooses the next one.
	{"runtime/synctest.go", `type synctestBubble struct \{`, `$0 replay replayState;`},
	{"runtime/synctest.go", `bubble\.now = synctestBaseTime`, `$0; bubble.replay.turn.set(gp)`},
	{"runtime/synctest.go", matchFuncHead(`\(bubble \*synctestBubble\) changegstatus`), `$0 bubble.replay.statusChanged(gp, newval);`},
	{"runtime/proc.go", matchFuncHead(`runqput`), `$0 if replayHold(gp) { return };`},
	{"runtime/proc.go", `now, pollUntil, _ := pp\.timers\.check\(`, `replayHandOver(pp); $0`},
	{"runtime/proc.go", matchFuncHead(`gosched_m`), `$0 replayGosched(gp);`},
	{"testing/synctest/synctest.go", matchFuncHead(`Test`), `$0 f, report := replayWrap(t, f); defer report();`},

	// The runtime's random choices.
	{"runtime/select.go", `cheaprandn\((uint32\(norder \+ 1\))\)`, `uint32(replayRand()) % $1`},
	{"runtime/time.go", `t\.rand = cheaprand\(\)`, `t.rand = uint32(replayRand())`},
	{"math/rand/rand.go", sourceName, `$1.replayRand`},
	{"math/rand/v2/rand.go", sourceName, `$1.replayRand`},
	{"crypto/internal/sysrand/rand.go", matchFuncHead(`Read`), `$0 if replayRead(b) { return };`},

	// The iteration order of maps.
	{"internal/runtime/maps/runtime_alg.go", `\[i\] = (uintptr\()?bootstrapRand\(\)`, `[i] = ${1}replayMix(uint64(i) + 1)`},
	{"runtime/rand.go", `(func maps_rand\(\) uint64 \{\n\treturn) rand\(\)`, `$1 replayMapRand()`},
	{"runtime/rand.go", matchFuncHead(`rand`), `$0 if getg().bubble != nil { return replayMapRand() };`}, // for maps on the stack
	{"os/tempfile.go", sourceName, `$1.replayFreshRand`},
	{"internal/sync/hashtriemap.go", sourceName, `$1.replayMapRand`},
	{"hash/maphash/maphash*.go", sourceName, `$1.replayMapRand`},
	{"internal/runtime/maps/table.go", `func \(it \*Iter\) Next\(`, `func (it *Iter) plainNext(`},
	{"internal/runtime/maps/runtime*.go", matchFuncHead(`runtime_mapassign`), `$0 replayNote(typ.Key, key);`},
	{"internal/runtime/maps/runtime*.go", matchFuncHead(`runtime_mapassign_fast64ptr`), `$0 replayNote(typ.Key, abi.NoEscape(unsafe.Pointer(&key)));`},

	// Behavior that depends on real time or on the garbage collector.
	{"runtime/sema.go", `(func internal_sync_nanotime\(\) int64 \{\n\treturn) nanotime\(\)`, `$1 replayMutexClock()`},
	{"sync/pool.go", matchFuncHead(`\(p \*Pool\) Put`), `$0 if p.replayPut(x) { return };`},
	{"sync/pool.go", matchFuncHead(`\(p \*Pool\) Get`), `$0 if x, ok := p.replayGet(); ok { return x };`},

	// Values that only the first bubble of a process computes.
	{"sync/oncefunc.go", matchFuncHead(`OnceValue\[T any\]`), `$0 f = replayOnceValue(f);`},

	// Values that differ between processes and machines.
	{"os/exec.go", `func Getpid\(\) int \{`, `$0 if replayInBubble() { return replayPid };`},
	{"os/sys.go", matchFuncHead(`Hostname`), `$0 if replayInBubble() { return replayHostname, nil };`},

	// Points at which a goroutine may yield. Runs are deterministic without them, but try fewer
	// interleavings.
	{"runtime/chan.go", matchFuncHead(`(chansend1|chanrecv1|chanrecv2|closechan)`), `$0 ` + yield},
	{"runtime/select.go", matchFuncHead(`selectgo`), `$0 ` + yield},
	{"sync/mutex.go", `(?m)^package sync$`, importSys},
	{"sync/mutex.go", matchFuncHead(`\(m \*Mutex\) Lock`), `$0 ` + yield},
	{"sync/mutex.go", `m\.mu\.Unlock\(\)`, `$0; ` + yield},
	{"sync/rwmutex.go", `(?m)^package sync$`, importSys},
	{"sync/rwmutex.go", matchFuncHead(`\(rw \*RWMutex\) R?Lock`), `$0 ` + yield},
}
