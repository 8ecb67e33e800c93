#!/bin/sh
# Makes the data of a small cluster with the programs of one commit, for TestOldData:
#
#   make.sh PROGRAMS ARCHIVE      PROGRAMS is a directory with hizo and hizod, ARCHIVE a .tar.gz
#
# hizod makes a snapshot when its log has grown by 64 MiB. To get one from little data, build that hizod with
# snapshotBytes = 48 << 10 in cluster/internal/replica/raft.go.
set -eu
programs=$(cd "$1" && pwd)
archive=$(realpath -m "$2")
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cat >"$dir/fill" <<'END'
set -eu
hizo vault create ml
for n in 1 2 3; do
  printf "password-$n" | hizo secret put ml/db username=app password=-
done
hizo vault rotate-key ml
printf password-4 | hizo secret put ml/db username=app password=-
hizo secret destroy ml/db --version 2 --yes
hizo workload create ml/train
echo 'permit (principal == Hizo::Workload::"ml/train", action == Hizo::Action::"inject", resource in Hizo::Vault::"ml");' >train.cedar
hizo policy put train @train.cedar
hizo pipeline create ml/train --identity train
hizo pipeline env set ml/train DB_PASSWORD=hizo://ml/db#password API_KEY=encrypted
hizo pipeline key ml/train -o train.key
printf encrypted-in-2026 | hizo pipeline encrypt --pipeline ml/train --name API_KEY --key train.key --expires 365d >api-key.enc
hizo rotation set ml/token --target generated --every 720h
hizo rotation run ml/token --wait
hizo cluster rotate root
i=0
while [ -z "$(ls "$CLUSTER/nodes/1/data/snapshots" 2>/dev/null)" ]; do # until the log is long enough for a snapshot
  i=$((i + 1))
  printf "filler-$i" | hizo secret put "ml/filler/$((i % 10))" value=- >/dev/null
done
hizo backup create
printf password-5 | hizo secret put ml/db username=app password=-
END
cd "$dir"
CLUSTER=$dir/cluster "$programs/hizod" dev --nodes 1 --hsm software --dir "$dir/cluster" --exec "PATH='$programs':\$PATH sh '$dir/fill'"
date -u +%s >"$dir/cluster/made"
mv "$dir/api-key.enc" "$dir/cluster/"
cd "$dir/cluster"
rm -rf nodes/1/log nodes/1/config.yaml nodes/1/data/reserve nodes/1/data/identity lock admin.token
tar --create --gzip --file "$archive" --directory "$dir/cluster" --owner 0 --group 0 --sort name .
ls -l "$archive"
