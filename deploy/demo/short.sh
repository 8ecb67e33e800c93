#!/usr/bin/env bash
# The short demo (make demo). demo.sh runs it. Every claim that it prints is checked first.
. "$(dirname "$0")/lib.sh"

job=
stop() {
  [ -z "$job" ] || kill "$job" 2>/dev/null || true
  postgres_stop
}
trap stop EXIT

case $(sed -n 's/.*"hsm": *"\([^"]*\)".*/\1/p' "$DEMO_DIR/cluster/hizo-dev.json") in
  softhsm) keys='its own HSM (here: SoftHSM2)' ;;
  tpm) keys='its own TPM (here: swtpm)' ;;
  *) keys='the software seal' missing=SoftHSM2 instead='the software seal' ;;
esac
unset PGHOST
if postgres_installed; then
  postgres_start || fail "PostgreSQL does not start"
else
  missing="${missing:+$missing and }PostgreSQL" instead="${instead:+$instead and }a generated value"
fi
[ -z "${missing:-}" ] || echo "Running without $missing: the demo uses $instead."

step "Three nodes run as a Raft cluster. Each protects its key share with $keys."
show hizo cluster members
hizo cluster members | sed 's/ *\(CLIENTS\|127\.0\.0\.1\).*//' | indent

step "A security engineer stores a database credential."
password=$(random 24)
quietly hizo vault create ml
printf train_a >"$files/username"
show "hizo secret put ml/db username=@username password=-"
printf %s "$password" | hizo secret put ml/db username=@"$files/username" password=- 2>&1 | indent

step "Dana, a data scientist without the SecurityEngineer role, cannot reveal it."
dana=$(random 18)
printf %s "$dana" | quietly hizo user create dana --password-stdin
printf %s "$dana" | as dana quietly hizo login --user dana --password-stdin
as dana denied hizo secret get ml/db

step "A pipeline injects it into a training job, which runs as the workload \"ml/train\"."
quietly hizo workload create ml/train
quietly hizo workload secret-id ml/train --out "$files/secret-id"
as train quietly hizo login --workload ml/train --secret-id-file "$files/secret-id"
show hizo pipeline create ml/train --identity train
quietly hizo pipeline create ml/train --identity train
show "hizo pipeline env set ml/train DB_USER=hizo://ml/db#username DB_PASSWORD=hizo://ml/db#password"
quietly hizo pipeline env set ml/train DB_USER=hizo://ml/db#username DB_PASSWORD=hizo://ml/db#password
if [ -n "${PGHOST:-}" ]; then
  rotator=$(random 24)
  create_database "$rotator" "$password"
  printf %s "$rotator" | quietly hizo secret put ml/db-admin username=hizo_rotator password=-
  target=(--target postgresql --option host="$PGHOST:$PGPORT" --option database=iris --option tls=disable
    --option roles=train_a,train_b --option admin=ml/db-admin)
else
  target=(--target generated --option field=password)
fi
show "hizo run --watch --on-change signal:HUP --secret-file … -- python3 job.py &"
HIZO_TOKEN_FILE=$files/train.token hizo run --watch --on-change signal:HUP --splay 100ms \
  --secret-file DB_USER_FILE=hizo://ml/db#username --secret-file DB_PASSWORD_FILE=hizo://ml/db#password \
  -- "$DEMO_PYTHON" job.py "$files/finish" >"$files/stream.out" 2>&1 &
job=$!

printed=0
# job_says TEXT: waits until the job prints TEXT, and shows what it has printed since the last call.
job_says() {
  await "the job prints \"$1\"" grep -q "$1" "$files/stream.out"
  local lines
  mapfile -t -s "$printed" lines <"$files/stream.out"
  printed=$((printed + ${#lines[@]}))
  say "${lines[@]}"
}
# rotate: rotates the credential, and waits until the old one is retired.
rotate() {
  show hizo rotation run ml/db --finished
  quietly hizo rotation run ml/db --finished
}
job_says "credential 1"

step "The password rotates while the job runs."
show "hizo rotation set ml/db --cron '0 3 * * *' ${target[*]:0:2} … --wait-for-consumers"
quietly hizo rotation set ml/db --cron '0 3 * * *' "${target[@]}" --grace 1s --wait-for-consumers
rotate
job_says "credential 2"
if [ -n "${PGHOST:-}" ]; then
  PGPASSWORD=$password psql -XAtq -d iris -U train_a -c 'SELECT 1' >"$files/old.out" 2>&1 && fail "the old password still works"
  grep -q 'authentication failed' "$files/old.out" || fail "$(cat "$files/old.out")"
  ok "The job has switched, and PostgreSQL now rejects the old password."
else
  ok "The job has switched to the new value."
fi

step "The leader is killed. Another node takes over, and rotates the password again."
leader=$(current_leader)
show "kill -KILL $(node_pid "$leader")      # the leader, $leader"
kill -KILL "$(node_pid "$leader")"
rotate
touch "$files/finish"
job_says "job: finished"
wait "$job" || fail "the job failed"
job=
grep -q 'credential 3' "$files/stream.out" || fail "the job did not get the third credential"
[ "$(current_leader)" != "$leader" ] || fail "the killed node is still the leader"
ok "$(current_leader) is the leader now. The job never stopped."

step "The audit log has every access, and is verified against signed checkpoints."
show "hizo audit search --resource ml/db | grep -e reveal -e inject"
hizo audit search --resource ml/db | grep -e reveal -e inject >"$files/audit.out"
grep -q 'user/dana .* denied' "$files/audit.out" || fail "the denial is not in the audit log"
sed -E 's/ +(ok|denied) +127.*//' "$files/audit.out" | indent
run hizo audit verify
if printf '%s\n' "$password" | grep -rlF -f - "$DEMO_DIR/cluster"; then fail "the password is in the files above"; fi
ok "The password is in none of the nodes' files."
