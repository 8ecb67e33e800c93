package scan

import (
	"archive/zip"
	"bufio"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"flag"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

var weightsMB = flag.Int("mb", 200, "the size of the weights in BenchmarkWeights, in MB")

// writeWeights writes normally distributed bfloat16 numbers and then a value, either as they are, like
// safetensors, or as the stored members of a ZIP file, like PyTorch.
func writeWeights(b *testing.B, path string, asZip bool, value string) {
	b.Helper()
	f, err := os.Create(path)
	check(b, err)
	buffered := bufio.NewWriter(f)
	z := zip.NewWriter(buffered)
	var w io.Writer = buffered
	rng := rand.New(rand.NewPCG(1, 2))
	block := make([]byte, 1e6)
	for mb := range *weightsMB {
		if asZip && mb%16 == 0 {
			w, err = z.CreateHeader(&zip.FileHeader{Name: "archive/data/" + strconv.Itoa(mb)})
			check(b, err)
		}
		for i := 0; i < len(block); i += 2 {
			binary.LittleEndian.PutUint16(block[i:], uint16(math.Float32bits(float32(rng.NormFloat64()*0.02))>>16))
		}
		write(b, w, block)
	}
	write(b, w, []byte(value))
	if asZip {
		check(b, z.Close())
	}
	check(b, buffered.Flush())
	check(b, f.Close())
}

func cpuTime(b *testing.B) time.Duration {
	b.Helper()
	var usage syscall.Rusage
	check(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// BenchmarkWeights compares CPU time, which depends little on other load. Both programs use one core.
func BenchmarkWeights(b *testing.B) {
	var values []string
	for i := range 500 {
		random := noise(byte(i), 64)[i/256*32:][:20]
		values = append(values, []string{hex.EncodeToString(random), "hf_" + base64.RawURLEncoding.EncodeToString(random) + "AbCdEfG"}[i%2])
	}
	for _, name := range []string{"model.safetensors", "model.pt"} {
		b.Run(name, func(b *testing.B) {
			path := filepath.Join(b.TempDir(), name)
			writeWeights(b, path, name == "model.pt", values[0])
			f, err := os.Open(path)
			check(b, err)
			defer f.Close()
			info, err := f.Stat()
			check(b, err)

			// The first round also pays for the page cache, so the best round counts.
			var speed, grepSpeed float64
			for b.Loop() {
				start := cpuTime(b)
				result, err := scanner(b, values...).Scan(b.Context(), "", f, info.Size(), nil)
				if err != nil || len(result.Matches) != 1 || len(result.Unread) > 0 {
					b.Fatalf("got %+v, %v", result, err)
				}
				speed = max(speed, float64(*weightsMB)/(cpuTime(b)-start).Seconds())

				grep := exec.CommandContext(b.Context(), "grep", "-c", "-a", "-F", "-f", "-", path)
				grep.Env, grep.Stdin = []string{"LC_ALL=C"}, strings.NewReader(strings.Join(values, "\n"))
				if out, err := grep.Output(); err != nil || string(out) != "1\n" {
					b.Fatalf("grep: %q, %v", out, err)
				}
				grepSpeed = max(grepSpeed, float64(*weightsMB)/(grep.ProcessState.UserTime()+grep.ProcessState.SystemTime()).Seconds())
			}

			// getrusage would include the peak of the parent process, the go command.
			status, err := os.ReadFile("/proc/self/status")
			check(b, err)
			peakKiB, err := strconv.ParseFloat(string(regexp.MustCompile(`VmHWM:\s*(\d+)`).FindSubmatch(status)[1]), 64)
			check(b, err)
			peak := peakKiB * 1024 / 1e6
			b.ReportMetric(speed, "MB/cpu-s")
			b.ReportMetric(grepSpeed, "grep-MB/cpu-s")
			b.ReportMetric(peak, "peak-MB")
			if speed < max(90, grepSpeed) || peak >= 150 {
				b.Errorf("%.0f MB/s in %.0f MB; want 90 MB/s and grep's %.0f MB/s in under 150 MB", speed, peak, grepSpeed)
			}
		})
	}
}
