#!/usr/bin/env bash
# The long demo (make demo-full): policies, PgBouncer and a standby, the credential proxy, and the
# Python package. demo.sh runs it.
. "$(dirname "$0")/lib.sh"

source_pid=
stop() {
  [ -z "$source_pid" ] || kill "$source_pid" 2>/dev/null || true
  postgres_stop
}
trap stop EXIT

step "A cluster of three nodes, each with its own keys, is up and unsealed"
run hizo whoami
run hizo cluster members

step "The security engineer makes a vault and stores the credential of a data source in it"
password=$(random 24)
run hizo vault create ml
show "hizo secret put ml/iris/source password=-      (the value comes by standard input)"
printf '%s' "$password" | hizo secret put ml/iris/source password=- 2>&1 | indent

step "Dana, a data scientist without a role, is denied"
dana=$(random 18)
show "hizo user create dana --password-stdin"
printf '%s' "$dana" | hizo user create dana --password-stdin 2>&1 | indent
show "hizo login --user dana --password-stdin"
printf '%s' "$dana" | as dana hizo login --user dana --password-stdin 2>&1 | indent
as dana denied hizo secret get ml/iris/source --field password
run hizo policy explain user/dana reveal ml/iris/source

step "The engineer may reveal it, and says why"
show "hizo secret get ml/iris/source --field password --reason 'the data source reports failed logins'"
revealed=$(hizo secret get ml/iris/source --field password --reason 'the data source reports failed logins')
[ "$revealed" = "$password" ] || fail "the revealed value is not the stored one"
say "revealed: ${revealed:0:3}…, ${#revealed} characters (the value that was stored; shortened here)"
unset revealed

step "A training pipeline gets an identity, and no right yet"
run hizo workload create ml/train
show "hizo workload secret-id ml/train > secret-id        (works once)"
{ hizo workload secret-id ml/train >"$files/secret-id"; } 2>&1 | indent
show "hizo login --workload ml/train --secret-id-file secret-id"
as train hizo login --workload ml/train --secret-id-file "$files/secret-id" 2>&1 | indent
as train denied hizo run --env DATA_PASSWORD=hizo://ml/iris/source#password -- true

step "The engineer grants the pipeline one reference: to inject, not to read"
sed -n '/^permit/,$p' "$here/train.cedar" | indent
run hizo policy put train-iris @train.cedar
as train denied hizo secret get ml/iris/source --field password

step "The pipeline trains; its data source demands the password"
mkfifo "$files/url"
"$DEMO_PYTHON" "$here/dataserver.py" --password-fd 3 3< <(printf '%s' "$password") \
  >"$files/url" 2>"$files/source.log" &
source_pid=$!
read -r url <"$files/url" || fail "the data source did not start: $(cat "$files/source.log")"
say "the data source is at $url"
train() {
  show "hizo run --env DATA_PASSWORD=hizo://ml/iris/source#password -- python3 train.py $url"
  as train hizo run --env DATA_PASSWORD=hizo://ml/iris/source#password -- \
    "$DEMO_PYTHON" "$here/train.py" "$url" >"$files/train.out" 2>&1 || {
    indent <"$files/train.out"
    fail "training failed"
  }
  indent <"$files/train.out"
}
train
model=$(grep '^model ' "$files/train.out")

step "The leader is killed with SIGKILL; the pipeline trains again"
leader=$(current_leader)
pid=$(node_pid "$leader")
say "the leader is $leader, process $pid"
show "kill -KILL $pid"
kill -KILL "$pid"
before=$(date +%s%N)
train
say "$(( ($(date +%s%N) - before) / 1000000 )) ms from the kill to the trained model, election included"
[ "$(grep '^model ' "$files/train.out")" = "$model" ] || fail "the second model differs from the first"
now=$(current_leader)
say "the same model; the leader is now $now"
[ "$now" != "$leader" ] || fail "the killed node is still called the leader"

if postgres_installed && pgbouncer_installed; then
  say "$leader is started again; it unseals with its peers' shares and catches up"
  node=$DEMO_DIR/cluster/nodes/${leader##*[!0-9]}
  SOFTHSM2_CONF=$node/hsm/softhsm2.conf hizod server --config "$node/config.yaml" >>"$node/log" 2>&1 </dev/null &
  echo $! >"$node/pid"
  disown
  . "$here/rotation.sh"
  . "$here/connect.sh"
  postgres_stop
else
  say "Skipped: rotation while a job trains; it needs Debian's packages postgresql and pgbouncer, which could not be installed."
fi

step "A job saves its token in a checkpoint; Hizo finds it, and the token is rotated"
quietly hizo secret put ml/hub token=- < <(printf 'hub_%s' "$(random 24)")
quietly hizo rotation set ml/hub --every 30d --target generated --option field=token
quietly hizo workload create ml/finetune
quietly hizo pipeline create ml/finetune --identity finetune
quietly hizo pipeline env set ml/finetune HUB_TOKEN=hizo://ml/hub#token
quietly hizo workload secret-id ml/finetune --out "$files/finetune-id"
as finetune quietly hizo login --workload ml/finetune --secret-id-file "$files/finetune-id"
cd "$files"
cp "$here/checkpoint.py" .
as finetune found hizo run --scan outputs -- "$DEMO_PYTHON" checkpoint.py outputs
found hizo scan --vault ml/hub outputs
grep -q 'ml/hub#token@1  *current' "$files/last.out" || fail "the scan does not name the current token"
show "hizo rotation run ml/hub --now"
quietly hizo rotation run ml/hub --now
grep '^rotation 1' "$files/last.out" | indent
found hizo scan --vault ml/hub outputs
grep -q 'ml/hub#token@1  *deleted' "$files/last.out" || fail "the scan does not name the revoked token"
ok "The token in the checkpoint is replaced, and jobs get the new one."
cd "$here"

step "Nothing that the cluster wrote holds the password"
{ printf '%s\n' "$password"; printf '%s' "$password" | base64 -w0 | cut -c1-40; printf '%s' "$password" | od -An -tx1 | tr -d ' \n'; echo; } |
  { if grep -rlF -f - "$DEMO_DIR/cluster"; then fail "the password is in the files above"; fi; }
say "searched $(find "$DEMO_DIR/cluster" -type f | wc -l) files of logs, state and keys: in plain, base64 and hex"

step "Every access is in the replicated audit log, rejections too, and a check shows that no record is missing or changed"
run hizo audit search --resource ml/iris/source
if postgres_installed && pgbouncer_installed; then run hizo audit search --resource ml/pg/train; fi
run hizo audit verify

step "A Python job follows a rotation by itself, with pools for PostgreSQL and Redis (15 seconds, on a second cluster)"
if [ -n "${DEMO_VENV:-}" ]; then
  cd "$here/../../api/python"
  say 'engine = hizo.sqlalchemy.follow(sqlalchemy.create_engine(URL), SECRET)      (api/python/tests/proof/train.py)'
  # The user postgres can't enter the demo's own TMPDIR.
  PATH=$DEMO_VENV/bin:$PATH PYTHONPATH=src:tests TMPDIR=/tmp run python -m proof --seconds 15 --kills 1
else
  say "Skipped: Redis or the Python libraries could not be installed; see $DEMO_DIR/python.log."
fi
