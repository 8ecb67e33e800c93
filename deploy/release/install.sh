#!/bin/sh
# Installs Hizo from a release, on Linux or macOS. It installs nothing unless every archive has the sum that SHA256SUMS names.
#
# Only the last line runs anything, so half a download does nothing.

usage() {
  cat <<'TEXT'
usage: sh install.sh [--server] [--prefix DIR] RELEASE

  RELEASE       the address (https://...) or the folder that holds SHA256SUMS and the archives
  --server      install hizod as well as the client hizo (Linux only)
  --prefix DIR  install into DIR/bin and DIR/share (default: /usr/local if you may write there, or else ~/.local)
TEXT
}

fail() {
  echo "install.sh: $*" >&2
  exit 1
}

have() { command -v "$1" >/dev/null 2>&1; }

# fetch FILE: copies a file of the release into the temporary folder.
fetch() {
  case $release in
    http://* | https://*)
      if have curl; then
        curl -fsSL --proto-redir =https -o "$temp/$1" "$release/$1"
      elif have wget; then
        # wget can't be told to follow redirects to https only, so look where it went.
        wget -q -S -O "$temp/$1" "$release/$1" 2>"$temp/headers" &&
          ! grep -Ei '^ *location:[[:space:]]*[a-z]+:' "$temp/headers" | grep -Eivq '^ *location:[[:space:]]*https:'
      else
        fail "neither curl nor wget is installed: install one, or name a folder with the release"
      fi
      ;;
    *) cp "$release/$1" "$temp/$1" ;;
  esac || fail "could not get $1: check the address or folder of the release"
}

# unpack PROGRAM: fetches the program's archive, checks its sum and unpacks it.
unpack() {
  line=$(awk -v name="^$1_[-0-9A-Za-z.+]+_${system}_${processor}[.]tar[.]gz\$" '$2 ~ name { n++; line = $1 " " $2 } END { if (n == 1) print line }' "$temp/SHA256SUMS")
  [ -n "$line" ] || fail "SHA256SUMS does not name exactly one archive of $1 for $system/$processor: check the release"
  file=${line#* }
  fetch "$file"
  if have sha256sum; then
    sum=$(sha256sum <"$temp/$file")
  elif have shasum; then
    sum=$(shasum -a 256 <"$temp/$file")
  else
    fail "neither sha256sum nor shasum is installed, so $file can't be checked: install one"
  fi
  [ "${sum%% *}" = "${line%% *}" ] || fail "$file does not have the sum that SHA256SUMS names: nothing was installed; get the release again"
  tar -xzof "$temp/$file" -C "$temp"
}

# put MODE FILE TARGET: replaces a file in one step, which also works while the old program runs.
put() {
  mkdir -p "$prefix/${3%/*}" && cp "$temp/$2" "$prefix/$3.$$" && chmod "$1" "$prefix/$3.$$" && mv -f "$prefix/$3.$$" "$prefix/$3" && return
  rm -f "$prefix/$3.$$"
  fail "could not write $prefix/$3: name another folder with --prefix"
}

main() {
  set -eu
  umask 022
  programs=hizo prefix='' release=''
  while [ $# -gt 0 ]; do
    case $1 in
      --server) programs='hizo hizod' ;;
      --prefix=*) prefix=${1#*=} ;;
      --prefix)
        [ $# -gt 1 ] || fail "--prefix needs a folder"
        prefix=$2
        shift
        ;;
      -h | --help) usage && exit ;;
      -*) fail "unknown flag $1: see --help" ;;
      *)
        [ -z "$release" ] || fail "name only one release: see --help"
        release=${1%/}
        ;;
    esac
    shift
  done
  case $release in
    '') usage >&2 && exit 1 ;;
    http://*)
      echo "$release" | grep -Eq '^http://(127\.0\.0\.1|localhost)(:[0-9]+)?(/|$)' ||
        fail "over http, others could change both the archive and its sum: use https, or a folder"
      ;;
  esac
  case $(uname -s) in
    Linux) system=linux ;;
    Darwin) system=darwin ;;
    *) fail "this script is for Linux and macOS: on Windows, unpack the zip file of the release" ;;
  esac
  case $(uname -m) in
    x86_64 | amd64) processor=amd64 ;;
    aarch64 | arm64) processor=arm64 ;;
    *) fail "no release for the architecture $(uname -m): build Hizo with make build" ;;
  esac
  [ $system = linux ] || [ "$programs" = hizo ] || fail "the server runs on Linux only: leave out --server"
  if [ -z "$prefix" ]; then
    if [ -w /usr/local ]; then prefix=/usr/local; else prefix=$HOME/.local; fi
  fi

  temp=$(mktemp -d)
  trap 'rm -rf "$temp"' EXIT
  trap 'exit 1' HUP INT TERM
  fetch SHA256SUMS
  for program in $programs; do unpack "$program"; done
  for program in $programs; do
    put 755 "$program" "bin/$program"
    put 644 "man/$program.1" "share/man/man1/$program.1"
    echo "installed $prefix/bin/$program"
  done
  put 644 completions/hizo.bash share/bash-completion/completions/hizo
  put 644 completions/hizo.zsh share/zsh/site-functions/_hizo
  put 644 completions/hizo.fish share/fish/vendor_completions.d/hizo.fish
  [ "$(command -v hizo)" = "$prefix/bin/hizo" ] || echo "to use it, run: export PATH=\"$prefix/bin:\$PATH\""
}

{ main "$@"; }
