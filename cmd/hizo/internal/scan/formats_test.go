package scan

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"flag"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

var formatsDir = flag.String("formats", "testdata/formats", "a folder that testdata/generate.py wrote")

type formatCase struct {
	Path, Unread    string
	Want            []int
	Hidden, Partial bool
}

func loadCases(t testing.TB) (values []string, cases []formatCase) {
	t.Helper()
	var index struct {
		Values []string
		Cases  []formatCase
	}
	b, err := os.ReadFile(filepath.Join(*formatsDir, "cases.json"))
	check(t, err)
	check(t, json.Unmarshal(b, &index))
	return index.Values, index.Cases
}

func (c formatCase) files(t testing.TB) (files [][]byte) {
	t.Helper()
	check(t, filepath.WalkDir(filepath.Join(*formatsDir, c.Path), func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		files = append(files, b)
		return err
	}))
	return files
}

func TestFilesOfRealLibraries(t *testing.T) {
	values, cases := loadCases(t)
	s := scanner(t, values...)
	for _, c := range cases {
		t.Run(c.Path, func(t *testing.T) {
			files := c.files(t)
			raw := bytes.Join(files, nil)
			if c.Hidden && !slices.ContainsFunc(c.Want, func(i int) bool { return !bytes.Contains(raw, []byte(values[i])) }) {
				t.Error("a plain search finds all values, so the file proves nothing")
			}
			found := map[int]bool{}
			var unread []string
			for _, file := range files {
				result := scanFile(t, s, c.Path, file)
				for _, m := range result.Matches {
					found[m.Value] = found[m.Value] || c.Partial || !m.Partial
				}
				for _, u := range result.Unread {
					unread = append(unread, u.Format)
				}
			}
			if c.Unread != "" {
				if !slices.Contains(unread, c.Unread) {
					t.Errorf("unread = %q, want %q", unread, c.Unread)
				}
				return
			}
			missed := slices.DeleteFunc(slices.Clone(c.Want), func(i int) bool { return found[i] })
			if len(missed) > 0 || len(found) != len(c.Want) || len(unread) > 0 {
				t.Errorf("found %d of %d values, missed %v, unread %q", len(found), len(c.Want), missed, unread)
			}
		})
	}
}

// A file that was cut, such as the output of a killed job, is never clean.
func TestTruncatedFilesAreIncomplete(t *testing.T) {
	_, cases := loadCases(t)
	s := scanner(t, token)
	for _, c := range cases {
		if !slices.Contains([]string{".parquet", ".joblib", ".npz", ".gz", ".zip"}, filepath.Ext(c.Path)) {
			continue
		}
		file := c.files(t)[0]
		for _, n := range []int{len(file) / 3, len(file) / 2} {
			if len(scanBytes(t, s, file[:n]).Unread) == 0 {
				t.Errorf("the first %d bytes of %s are clean", n, c.Path)
			}
		}
	}
}

func FuzzScan(f *testing.F) {
	values, cases := loadCases(f)
	for _, c := range cases {
		f.Add(c.files(f)[0])
	}
	f.Add(zipped(f, member{"a.tar", tarred(f, member{"b.zst", compress(f, "zstd", []byte(values[0]))})}))
	s := scanner(f, append(values, token)...)
	s.baseBudget = 1 << 20
	f.Fuzz(func(t *testing.T, file []byte) {
		// Whatever the decoders make of the file, its raw bytes are searched to the end.
		result := scanBytes(t, s, append(slices.Clip(file), token...))
		if !slices.ContainsFunc(result.Matches, func(m Match) bool { return m.Value == len(values) }) {
			t.Error("the value at the end of the file was missed")
		}
		scanBytes(t, s, file)
	})
}

// FuzzParquet changes the footer and the pages, and keeps the framing that leads to them.
func FuzzParquet(f *testing.F) {
	values, cases := loadCases(f)
	for _, c := range cases {
		if file := c.files(f)[0]; bytes.HasSuffix(file, []byte(parquetMagic)) {
			end := len(file) - 8
			start := end - int(binary.LittleEndian.Uint32(file[end:]))
			f.Add(file[4:start], file[start:end])
		}
	}
	s := scanner(f, values...)
	s.baseBudget = 1 << 20
	f.Fuzz(func(t *testing.T, pages, footer []byte) {
		size := binary.LittleEndian.AppendUint32(nil, uint32(len(footer)))
		scanBytes(t, s, slices.Concat([]byte(parquetMagic), pages, footer, size, []byte(parquetMagic)))
	})
}
