package run

import (
	"os"
	"path/filepath"
	"strings"
	"time"
)

// leftoverGrace is how long descendants may take to exit after the command. The helper processes of
// Python's multiprocessing exit only when they notice that their parent has.
const leftoverGrace = time.Second

// warnOfLeftovers warns if descendants of the command keep running after it has exited.
func warnOfLeftovers(note func(format string, args ...any)) {
	left := leftovers()
	for end := time.Now().Add(leftoverGrace); len(left) > 0 && time.Now().Before(end); left = leftovers() {
		time.Sleep(10 * time.Millisecond)
	}
	if len(left) > 0 {
		note("warning: the command has left processes running, such as %s. They lose this run's secret files, leases, socket and masked output: keep the command in the foreground", left[0])
	}
}

// leftovers returns "PID (NAME)" for each running descendant of the command that this process has
// adopted. It finds none on systems other than Linux.
func leftovers() (left []string) {
	lists, _ := filepath.Glob("/proc/self/task/*/children")
	for _, list := range lists {
		pids, _ := os.ReadFile(list)
		for pid := range strings.FieldsSeq(string(pids)) {
			stat, _ := os.ReadFile("/proc/" + pid + "/stat") // "PID (NAME) STATE ..."
			end := strings.LastIndexByte(string(stat), ')') + 1
			line, _ := os.ReadFile("/proc/" + pid + "/cmdline")
			if end > 0 && !strings.HasPrefix(string(stat[end:]), " Z") && !strings.Contains(string(line), "__socket") {
				left = append(left, string(stat[:end]))
			}
		}
	}
	return left
}
