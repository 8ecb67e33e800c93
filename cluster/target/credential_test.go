package target

import (
	"testing"
)

func TestPasswords(t *testing.T) {
	seen := map[string]bool{}
	count := map[rune]int{}
	for range 2000 {
		p := string(NewPassword(32).Reveal())
		if len(p) != 32 || seen[p] {
			t.Fatalf("%d characters, or twice the same", len(p))
		}
		seen[p] = true
		for _, r := range p {
			count[r]++
		}
	}
	if len(count) != 62 {
		t.Errorf("%d different characters", len(count))
	}
	for r, n := range count { // the expected count is 1032; allow 6 standard deviations (190)
		if n < 840 || n > 1225 {
			t.Errorf("%c comes %d times", r, n)
		}
	}
}
