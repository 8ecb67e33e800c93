#!/usr/bin/env bash
# Runs every fuzz target of the module for a short time, one after another.
#
#   tools/fuzz.sh DURATION [PACKAGE-FOLDER...]
#
# If a target fails, Go writes the input to the package's testdata/fuzz. Commit this file together with the fix.
set -euo pipefail
cd "$(dirname "$0")/.."
duration=$1
shift
folders=("$@")
[ ${#folders[@]} -gt 0 ] || folders=(.)

log=$(mktemp)
trap 'rm -f "$log"' EXIT

# By default, Go spends up to a minute on shortening each new input, which leaves no time to fuzz.
fuzz() { "${GO:-go}" test -vet=off -run='^$' -fuzz="^$target\$" -fuzztime="$duration" -fuzzminimizetime=100x "$package" | tee "$log"; }

# Go before 1.27 sometimes reports the end of -fuzztime as a failure: https://go.dev/issue/75804.
only_ran_out_of_time() { grep -qx ' *context deadline exceeded' "$log" && ! grep -q 'Failing input' "$log"; }

count=0
while IFS=: read -r file line; do
  target=$(sed -E 's/^func (Fuzz[A-Za-z0-9_]*)\(.*/\1/' <<<"$line")
  package=./$(dirname "$file")
  echo "fuzz: $package $target for $duration"
  fuzz || only_ran_out_of_time || exit 1
  count=$((count + 1))
done < <(grep -rnE --include='*_test.go' '^func Fuzz[A-Za-z0-9_]*\(' "${folders[@]}" |
  grep -v '^\./tools/' | sed -E 's/^([^:]+):[0-9]+:/\1:/' | LC_ALL=C sort)
if [ $count -eq 0 ]; then
  echo "fuzz: no fuzz target found" >&2
  exit 1
fi
echo "fuzz: $count targets, no failure"
