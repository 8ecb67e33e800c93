package testbed

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// ProcValue returns the number that follows a key in one of a process's files in /proc (see
// proc(5)). For example, ProcValue(pid, "status", "VmHWM") reads the "VmHWM:" line of
// /proc/PID/status. The number is in the unit that the file uses.
func ProcValue(pid int, file, key string) (value int64, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	if err != nil {
		return 0, err
	}
	_, rest, _ := bytes.Cut(text, []byte(key+":"))
	_, err = fmt.Sscan(string(rest), &value)
	return value, err
}

// CPUTime returns the user and system time that a process has used. It reads the CPU clock of the
// process (clock_getcpuclockid(3)), because /proc has a resolution of only 10 ms.
func CPUTime(pid int) (time.Duration, error) {
	var t unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|2), &t)
	return time.Duration(t.Nano()), err
}

// MeasureIdle starts measuring the idle time of the machine's CPUs. The returned function reports
// the idle fraction since the start, from 0 to 1 (see /proc/uptime in proc(5)).
func MeasureIdle() func() float64 {
	read := func() (up, idle float64) {
		text, _ := os.ReadFile("/proc/uptime")
		_, _ = fmt.Sscan(string(text), &up, &idle)
		return up, idle
	}
	up, idle := read()
	return func() float64 {
		upNow, idleNow := read()
		return min(1, (idleNow-idle)/(upNow-up)/float64(runtime.NumCPU()))
	}
}

// MemoryMB returns one of the sizes in /proc/PID/status, such as "RssAnon", in MB (10^6 bytes).
func MemoryMB(pid int, key string) (float64, error) {
	kib, err := ProcValue(pid, "status", key)
	return float64(kib<<10) / 1e6, err
}
