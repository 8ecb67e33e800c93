#!/usr/bin/env bash
# Prints the licenses and notices of Go and of all modules in a program. Run it in the repository's root.
#
#   deploy/release/licenses.sh hizo|hizod
set -euo pipefail
export LC_ALL=C
{
  echo "go $("${GO:-go}" env GOROOT)"
  "${GO:-go}" list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}' "./cmd/$1" | sort -u
} | while read -r module folder; do
  printf '\n===== %s\n\n' "$module"
  find "$folder/" -maxdepth 1 -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) -print0 | sort -z | xargs -0r cat
done
