package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// The daily cron script in command.md runs its job again after a failure, but not after a success
// on the same day.
func TestDailyJobRunsUntilFirstSuccess(t *testing.T) {
	if _, err := exec.LookPath("sh"); err != nil || runtime.GOOS == "windows" || testing.Short() {
		t.Skip("takes a shell, and some seconds")
	}
	t.Parallel()
	_, section, _ := strings.Cut(read(t, "command.md"), "A job that runs once a day")
	job := steps(section)[0].script
	c := newCell(t)
	for name, script := range map[string]string{
		filepath.Join(c.desk, "report.sh"): `echo "$DAY" >> runs; exit "$RESULT"`,
		filepath.Join(c.bin, "date"):       `echo "$DAY"`,
		filepath.Join(c.bin, "hostname"):   "echo db1",
	} {
		// Let a shell write the file. If this process wrote it, a child forked meanwhile could
		// inherit the open descriptor, and the kernel would refuse to execute the file.
		write := exec.Command("sh", "-c", `cat > "$0" && chmod +x "$0"`, name)
		write.Stdin = strings.NewReader("#!/bin/sh\n" + script + "\n")
		if err := write.Run(); err != nil {
			t.Fatal(err)
		}
	}
	try := func(what, variables string, wantCode int, wantOutput bool) {
		t.Helper()
		if out, code := c.sh(t, "set -e; export "+variables+"\n"+job); code != wantCode || (out != "") != wantOutput {
			c.fatalf(t, "%s: code %d, want %d; output: %q", what, code, wantCode, out)
		}
	}
	try("the cell is down", "DAY=monday RESULT=0 CHUBBY_TIMEOUT=100ms", 1, true)
	c.start(t, "web-0", "web-1", "web-2")
	c.await(t, "3 of 3 voters answer")
	try("the job fails", "DAY=monday RESULT=7", 7, false)
	// The script must print nothing on success, because cron mails all output.
	try("it is repeated", "DAY=monday RESULT=0", 0, false)
	try("it was done before", "DAY=monday RESULT=0", 0, false)
	try("the next day", "DAY=tuesday RESULT=0", 0, false)
	if runs, err := os.ReadFile(filepath.Join(c.desk, "runs")); string(runs) != "monday\nmonday\ntuesday\n" {
		t.Errorf("runs: %q, %v", runs, err)
	}
}
