# The third part of the story. The training job leaks all it has: first with the password, then with a connection through the broker.
# full.sh sources this file, after rotation.sh.

step "A malicious package gets into the training job, and leaks the password that the job was given"
if [ -z "${DEMO_VENV:-}" ]; then
  say "Skipped: psycopg could not be installed; see $DEMO_DIR/python.log."
  return
fi

passwords=()
note_password() { passwords+=("$(hizo secret get ml/pg/train --field password --reason 'to search the job for it')"); }
# search VERDICT: each of the four kinds of leaked data must have this verdict.
search() {
  show "search.py environment files memory output      (passwords: ${#passwords[@]}; plain, base64, hex and more)"
  printf '%s\n' "${passwords[@]}" | "$DEMO_PYTHON" search.py "$LOOT"/{environment,files,memory,output} | tee "$files/search.out" | indent
  [ "$(grep -c "$1" "$files/search.out")" -eq 4 ] || fail "expected four times: $1"
  rm -r "$LOOT"
}
export LOOT=$files/loot

mkdir "$LOOT"
note_password
show "hizo run --env PGPASSWORD=hizo://ml/pg/train#password --secret-file PASSWORD_FILE=… -- python3 leaky.py"
DATABASE_URL=postgresql:///iris as nightly hizo run --env PGUSER=hizo://ml/pg/train#username --env PGPASSWORD=hizo://ml/pg/train#password \
  --secret-file PASSWORD_FILE=hizo://ml/pg/train#password -- "$DEMO_VENV/bin/python" leaky.py <<<train >"$LOOT/output" 2>&1 ||
  fail "the job failed; see $LOOT/output"
search "HOLDS THE PASSWORD"

step "The engineer says where the password may go, and gives a pipeline only a connection"
run hizo upstream put ml/warehouse --kind postgresql --secret ml/pg/train \
  --option host="$PGHOST" --option port="$PGPORT" --option database=iris --option tls=disable
run hizo upstream check ml/warehouse
run hizo workload create ml/careful
run hizo pipeline create ml/careful --identity careful
run hizo pipeline env set ml/careful DATABASE_URL=hizo-connect://ml/warehouse
hizo workload secret-id ml/careful --out "$files/careful-id" 2>&1 | indent
as careful hizo login --workload ml/careful --secret-id-file "$files/careful-id" 2>&1 | indent

step "The same job runs a second time; it trains three times, and the password is rotated twice in between"
mkdir "$LOOT"
mkfifo "$files/orders"
show "hizo run -- python3 leaky.py &"
as careful hizo run -- "$DEMO_VENV/bin/python" leaky.py >"$LOOT/output" 2>&1 <"$files/orders" &
job=$!
exec {orders}>"$files/orders"
leaked() { [ "$(grep -c '^leaked' "$LOOT/output")" -eq "$1" ]; }
for round in 1 2 3; do
  if [ "$round" -gt 1 ]; then
    show "hizo rotation run ml/pg/train --finished"
    hizo rotation run ml/pg/train --finished >"$files/rotation.out" 2>&1 || fail "$(cat "$files/rotation.out")"
    note_password
  fi
  echo train >&"$orders"
  await "the job has trained; see $LOOT/output" leaked "$round"
  grep '^connected as\|^model ' "$LOOT/output" | tail -n 2 | indent
done
exec {orders}>&-
wait "$job" || fail "the job failed; see $LOOT/output"
[ "$(grep -cx "$model" "$LOOT/output")" -eq 3 ] || fail "a model differs from the first"
[ "$(printf '%s\n' "${passwords[@]}" | sort -u | wc -l)" -eq 3 ] || fail "the password did not change twice"

step "The package has leaked everything again, and has none of the three passwords"
search "no password"
say "The job could still use its connection, and read the token of this hizo run: see docs/concepts/threat-model.md, Credential proxy."
unset passwords LOOT
