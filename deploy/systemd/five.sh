#!/usr/bin/env bash
# Runs all commands of docs/operate/deploy.md on five simulated machines (machines.sh) and prints their output. It installs the packages of build/deb, creates a
# cluster, and switches two nodes off while jobs run. It fails if a command fails.
#
#   ```sh each          as root on every node
#   ```sh n2 n3         as root on these
#   ```sh workstation   on the workstation, all in one shell
#   <!-- test: … -->    something that a person would wait for or do by hand; runs in the workstation's shell
#
# five.sh [PAGE...] then also runs the commands of these pages, on the same machines (make e2e SUITE=runbooks).
#
# Needs root, iproute2, systemd and SoftHSM2. make e2e SUITE=systemd installs them.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
top=$(cd "$here/../.." && pwd)
. "$here/machines.sh"
machines_enter "$top/build/machines" 10.20.0 "$@"
pages=()
for page; do pages+=("$(realpath "$page")"); done

began=$SECONDS
nodes="n1 n2 n3 n4 n5"
work=$machines_dir/workstation
mkdir -p "$work/home"
cp "$top"/build/deb/*.deb "$work/"
if [ -d "$top/build/deb-next" ]; then cp -r "$top/build/deb-next" "$work/next"; fi
export HOME=$work/home XDG_CONFIG_HOME=$work/home PATH=$machines_dir/bin:$top/bin:$PATH
unset HIZO_ADDRS HIZO_CACERT HIZO_TOKEN_FILE HIZO_TRUST

# After an error, print the logs of the service. They say more than the failed command.
failed() {
  local n
  printf '\nfive: failed: %s\n' "$1" >&2
  tail -n 5 jobs-* >&2 || true
  for n in $nodes; do
    printf -- '--- %s\n' "$n" >&2
    machine_do "$n" journalctl --no-pager --output=cat --lines=15 -u hizod >&2 2>&1 || true
  done
  exit 1
}

# await WHAT COMMAND: repeats the command until it succeeds.
await() {
  local until=$((SECONDS + 60))
  while ! (eval "$2") >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$until" ] || failed "waited a minute until $1"
    sleep 0.1
  done
}

# status_items: prints the items of `hizo status` as KIND or KIND:NAME, sorted, on one line. A topic
# that was not checked appears as unavailable:TOPIC. The deployment guide creates one SecurityEngineer and no
# second, so that warning is left out.
status_items() {
  { hizo status --json || true; } | python3 -c '
import json, sys
status = json.load(sys.stdin)
items = [":".join(filter(None, [i["kind"], i.get("name")])) for i in status.get("items", [])]
items += ["unavailable:" + topic for topic in status.get("unavailable", []) + status.get("hidden", [])]
print(*sorted(i for i in items if i != "access.one-engineer"))'
}

# status_is [ITEM...]: waits until `hizo status` lists exactly these items.
status_is() {
  local want got until=$((SECONDS + 60))
  want=$(printf '%s\n' "$@" | LC_ALL=C sort | xargs)
  until got=$(status_items) && [ "$got" = "$want" ]; do
    [ "$SECONDS" -lt "$until" ] || failed "hizo status lists '$got' instead of '$want'"
    sleep 0.2
  done
}

jobs_since_loss() { awk -v lost="$(cat lost)" '$1 > lost' jobs-1 jobs-2 | wc -l; }

# In a container without CAP_SYS_RESOURCE, root can't raise limits, and LimitMEMLOCK=infinity has no effect.
may_lock_memory() {
  local n
  if (ulimit -l unlimited) 2>/dev/null; then return; fi
  echo "five: root can't raise RLIMIT_MEMLOCK on this machine, so memory_lock is not tested" >&2
  for n in ${*:-$nodes}; do machine_do "$n" "sed -i 's/^memory_lock: true/memory_lock: false/' /etc/hizo/hizod.yaml"; done
}

for n in $nodes; do machine_on "$n" & booting+=($!); done
for one in "${booting[@]}"; do wait "$one"; done
echo "five machines are up after $((SECONDS - began)) s"

# tidy removes this machine's paths and apt's progress from the output.
tidy() { sed -e 's/\r*$//' -e 's/^.*\r//' -e "s|$work/||g" -e 's/[[:space:]]*$//'; }

# on WHERE TEXT: runs one block.
on() {
  local n code=0 running=()
  case $1 in
    security) return ;; # TestSecurity runs this block
    workstation)
      printf '\nworkstation, after %d s\n' $((SECONDS - began))
      sed 's/^/  $ /' <<<"$2"
      { eval "$2" >"$work/printed" 2>&1 || code=$?; } <"$work/stdin"
      tidy <"$work/printed" | sed 's/^/  /'
      [ $code -eq 0 ] || failed "a block of the workstation"
      return
      ;;
    each) set -- "$nodes" "$2" ;;
  esac
  if [ $setup ]; then steps+=("$1"$'\n'"$2"); fi
  printf '\n%s, after %d s\n' "$1" $((SECONDS - began))
  sed 's/^/  # /' <<<"$2"
  # Run the block on all machines at the same time, which is five times faster.
  for n in $1; do
    machine_do "$n" "set -e; eval $(printf %q "$2")" >"$work/printed-$n" 2>&1 </dev/null &
    running+=("$!")
  done
  for n in $1; do
    wait "${running[0]}" || code=$?
    running=("${running[@]:1}")
    [ $code -eq 0 ] || { cat "$work/printed-$n"; failed "a block on $n"; }
  done
  tidy <"$work/printed-${1%% *}" | sed 's/^/  /' # show the output of one machine only
}

cd "$work"
printf 'correct horse battery staple\n' >stdin # the password that alice enters

# reinstall NAME: replaces a machine by a new one and repeats the deployment guide's steps on it.
reinstall() {
  local step
  machine_new "$1"
  ssh "root@$1" 'cat > /root/hizod.deb' <"$(echo hizod_*.deb)"
  for step in "${steps[@]}"; do
    [[ $step != *'systemctl enable'* ]] || may_lock_memory "$1"
    case " ${step%%$'\n'*} " in
      *" $1 "*)
        machine_do "$1" "set -e; eval $(printf %q "${step#*$'\n'}")" >"$work/printed-$1" 2>&1 </dev/null ||
          { cat "$work/printed-$1"; failed "reinstalling $1"; }
        ;;
    esac
  done
}

# follow PAGE: runs the blocks of a page.
follow() {
  local where='' text='' line
  printf '\n=== %s\n' "${1#"$top/"}"
  while IFS= read -r line <&8; do
    if [ "$where" ]; then
      if [ "$line" = '```' ]; then
        on "$where" "${text%$'\n'}"
        where='' text=''
      else
        text+=$line$'\n'
      fi
    elif [[ $line == '```sh '* ]]; then
      where=${line#'```sh '}
    elif [[ $line == '<!-- test: '*' -->' ]]; then
      line=${line#'<!-- test: '}
      eval "${line%' -->'}" || failed "$line"
    fi
  done 8<"$1"
}
steps=() setup=yes # commands for nodes, which reinstall repeats
follow "$top/docs/operate/deploy.md"
setup=

# The test passes if no job failed, and jobs ran before and after the loss.
awk -v lost="$(cat lost)" '
  $1 > lost { after++ } $1 <= lost { before++ } $2 != "ok" { failed++ } $3 > longest { longest = $3 }
  END { exit !(before >= 20 && after >= 40 && !failed && longest < 5000) }' jobs-1 jobs-2 || failed "jobs did not go on"
printf '\nfive nodes from the deployment guide, two of them lost and back, in %d s\n' $((SECONDS - began))

for page in ${pages[@]+"${pages[@]}"}; do follow "$page"; done
