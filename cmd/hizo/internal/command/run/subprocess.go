package run

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/launch"
)

// shareDescriptors makes the paths of --secret-fd work in subprocesses that have not inherited the
// descriptors. The command must replace this process, so that it has the same process ID.
func shareDescriptors(cmd *child.Command) {
	for _, f := range cmd.Files {
		pid, err := os.Readlink("/proc/self") // unlike os.Getpid, valid in the PID namespace of /proc
		for i, entry := range cmd.Env {
			if key, path, _ := strings.Cut(entry, "="); err == nil && key == f.Name() && path == launch.DescriptorPath(f) {
				cmd.Env[i] = key + "=" + strings.Replace(path, "self", pid, 1)
			}
		}
	}
}

// warnOfLeftovers warns if descendants of the command are still running after it has exited. On
// Linux, this process has adopted them. On other systems it finds none.
func warnOfLeftovers(note func(format string, args ...any)) {
	var left []string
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
	if len(left) > 0 {
		note("warning: the command has left processes running, such as %s. They lose this run's secret files, leases, socket and masked output: keep the command in the foreground", left[0])
	}
}

// warnOfDotenv warns if a file named .env holds references or encrypted variables. Some programs
// load that file over their environment, and then use its text as the values.
func (c *Cmd) warnOfDotenv(note func(format string, args ...any)) {
	if slices.ContainsFunc(c.EnvFile, func(path string) bool {
		if st, err := os.Stat(path); err != nil || !st.Mode().IsRegular() || filepath.Base(path) != ".env" {
			return false
		}
		text, _ := os.ReadFile(path)
		return strings.Contains(string(text), "hizo:")
	}) {
		note("warning: Dagster and load_dotenv(override=True) replace the values with the references in .env: rename the file, for example to hizo.env")
	}
}
