# The second half of the story. A training job reads data from PostgreSQL, through PgBouncer and at a standby. While it runs, its password is
# rotated at the primary, and the cluster's leader is killed during the rotation. full.sh sources this file, after postgres.sh.

step "PostgreSQL holds the training data, with a standby and PgBouncer; nobody will know its passwords"
postgres_start || fail "PostgreSQL does not start"
rotator=$(random 24)
first=$(random 24)
create_database "$rotator" "$first"
standby_start || fail "the standby does not start"
pgbouncer_start train_a || fail "PgBouncer does not start"
await "PgBouncer listens" test -s "$postgres_dir/pgbouncer.pid"
say "the primary is at port $PGPORT, its standby at $standby_port, PgBouncer at $pgbouncer_port"
random 24 >"$files/companion.key"
companion=$PGHOST:$(unused_port)
show "hizod pgbouncer --roles train_a,train_b --auth-file userlist.txt --key-file companion.key … &"
hizod pgbouncer --listen "$companion" --no-tls --roles train_a,train_b --key-file "$files/companion.key" \
  --auth-file "$postgres_dir/userlist.txt" --pid-file "$postgres_dir/pgbouncer.pid" </dev/null >"$files/companion.log" 2>&1 &
echo $! >"$postgres_dir/companion.pid"
disown
await "PgBouncer's companion listens" grep -q listening "$files/companion.log"
printf hizo_rotator >"$files/rotator"
printf train_a >"$files/trainer"
show "hizo secret put ml/pg/admin username=@rotator password=- pgbouncer_key=@companion.key"
printf '%s' "$rotator" | hizo secret put ml/pg/admin username=@"$files/rotator" password=- pgbouncer_key=@"$files/companion.key" 2>&1 | indent
show "hizo secret put ml/pg/train username=@trainer password=-"
printf '%s' "$first" | hizo secret put ml/pg/train username=@"$files/trainer" password=- 2>&1 | indent
unset rotator

step "A pipeline names who may run and what a run gets; its credential is to rotate every night"
run hizo workload create ml/nightly
run hizo pipeline create ml/nightly --identity nightly
run hizo pipeline env set ml/nightly DB_USER=hizo://ml/pg/train#username DB_PASSWORD=hizo://ml/pg/train#password
show "hizo rotation set ml/pg/train --cron '0 3 * * *' --tz Europe/Berlin --target postgresql"
show "     --option roles=train_a,train_b --option admin=ml/pg/admin"
show "     --option host=STANDBY,PRIMARY --option verify_at=PGBOUNCER --option auth_file_at=COMPANION …"
show "     --grace 2s --wait-for-consumers"
hizo rotation set ml/pg/train --cron '0 3 * * *' --tz Europe/Berlin --target postgresql \
  --option host="$PGHOST:$standby_port,$PGHOST:$PGPORT" --option verify_at="$PGHOST:$pgbouncer_port" --option auth_file_at="$companion" \
  --option database=iris --option tls=disable --option roles=train_a,train_b --option admin=ml/pg/admin \
  --grace 2s --wait-for-consumers 2>&1 | indent

step "A training job runs under hizo run --watch, with its credential in files that live in memory"
{ hizo workload secret-id ml/nightly >"$files/nightly-id"; } 2>&1 | indent
as nightly hizo login --workload ml/nightly --secret-id-file "$files/nightly-id" 2>&1 | indent
show "hizo run --watch --on-change signal:HUP --splay 1s --secret-file PGUSER_FILE=… --secret-file PGPASSWORD_FILE=… -- python3 stream.py 6 PgBouncer=$pgbouncer_port standby=$standby_port"
as nightly hizo run --watch --on-change signal:HUP --splay 1s \
  --secret-file PGUSER_FILE=hizo://ml/pg/train#username --secret-file PGPASSWORD_FILE=hizo://ml/pg/train#password \
  -- "$DEMO_PYTHON" "$here/stream.py" 6 PgBouncer="$pgbouncer_port" standby="$standby_port" >"$files/stream.out" 2>&1 &
job=$!
await "the job trains" grep -q "6 passes done" "$files/stream.out"
run hizo secret consumers ml/pg/train

step "Its credential is rotated while it runs, and in the middle of that the leader is killed"
leader=$(current_leader)
pid=$(node_pid "$leader")
show "hizo rotation run ml/pg/train; kill -KILL $pid      (the leader, $leader)"
hizo rotation run ml/pg/train 2>&1 | indent
kill -KILL "$pid"
wait "$job" || {
  indent <"$files/stream.out"
  fail "the job failed"
}
indent <"$files/stream.out"
grep -q ' 0 failed;' "$files/stream.out" || fail "a query failed"
await "the rotation has finished" rotation_finished ml/pg/train
run hizo rotation history ml/pg/train
run hizo secret versions ml/pg/train

step "The old password is rejected"
show "psql -U train_a      (with the password from before: at the primary, at the standby, at PgBouncer)"
for port in "$PGPORT" "$standby_port" "$pgbouncer_port"; do
  if PGPASSWORD=$first psql -XAtq -p "$port" -d iris -U train_a -c 'SELECT 1' >"$files/old.out" 2>&1; then
    fail "the old password still works at port $port"
  fi
  indent <"$files/old.out"
  grep -q 'authentication failed' "$files/old.out" || fail "the login at port $port failed for another reason"
done
unset first
