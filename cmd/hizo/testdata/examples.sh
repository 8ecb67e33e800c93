# What the examples assume that their reader has. See docs/internals/testing.md.

# A .env file, and a program that fails unless it was given a password.
project() {
  printf 'DB_PASSWORD=s3cret\nHF_TOKEN=hf-s3cret\n' >.env
  cat >train.py <<'EOF'
import os
password = os.environ.get("DB_PASSWORD") or os.environ.get("PGPASSWORD") or open(os.environ["PW"]).read()
print("training with a password of", len(password), "characters")
EOF
}

all_roles() { for role in SecurityEngineer Operator Auditor; do hizo role grant $role "$1"; done; }
user() { echo "$PASSWORD" | hizo user create "$1" --password-stdin; }
login_as() { echo "$PASSWORD" | hizo login --user "$1" --password-stdin; }

# The files and the user of `hizod dev`, for the cluster of the test.
dev() {
  project
  mkdir hizo-dev
  cp "$GIVEN/trust" hizo-dev/
  ln -s "$BACKUPS" hizo-dev/backups
  echo "export HIZO_TOKEN_FILE=$GIVEN/admin HIZO_TRUST=$GIVEN/trust" >hizo-dev/env
  user admin
  all_roles admin
  HIZO_TOKEN_FILE=$GIVEN/admin login_as admin
  HIZO_TOKEN_FILE=$GIVEN/nobody
}

# The same in a clone of the repository.
clone() {
  dev
  mkdir -p deploy/demo
  cp -r "$REPOSITORY/deploy/demo/quickstart" deploy/demo/
}

# Runs the commands of a crontab as cron does: by sh, in the home directory, with only the table's variables.
as_cron() {
  mapfile -t variables < <(grep '^[A-Z_]*=' "$1")
  grep '^[0-9*]' "$1" | cut -d' ' -f6- | (cd && env -i HOME="$HOME" PATH=/usr/bin:/bin "${variables[@]}" sh -e)
}

# Puts a hizo on PATH that runs as root of a user namespace, in a root directory with an empty /etc/slurm.
sandbox_hizo() {
  mkdir -p "$GIVEN/sandbox/root"
  cat >"$GIVEN/sandbox/hizo" <<EOF
#!/usr/bin/env -S unshare -rm sh -e
cd '$GIVEN/sandbox/root'
mount -t tmpfs -o mode=755 root .
cd "\$PWD"
mkdir -p etc/slurm tmp
for dir in /usr /lib /lib64 /dev /proc; do
  [ ! -e \$dir ] || { mkdir .\$dir; mount --rbind \$dir .\$dir; }
done
install -m 755 '$(command -v hizo)' "\$HIZO_CACERT" .
HIZO_CACERT=/ca.pem exec chroot . /hizo "\$@"
EOF
  chmod +x "$GIVEN/sandbox/hizo"
  PATH=$GIVEN/sandbox:$PATH
}

# Fills $HIZO_RELEASE with the real install.sh, and an archive whose hizo starts the program of the test.
release() (
  cd "$GIVEN/release"
  cp "$REPOSITORY/deploy/release/install.sh" .
  mkdir man completions
  touch man/hizo.1 completions/hizo.{bash,zsh,fish}
  printf '#!/bin/sh\nexec %s "$@"\n' "$(command -v hizo)" >hizo
  for arch in amd64 arm64; do tar -czf hizo_v1_linux_$arch.tar.gz hizo man completions; done
  sha256sum hizo_* >SHA256SUMS
)

# ci_job FILE PREFIX: runs the lines of a CI file that begin with PREFIX, on a runner without client and login.
ci_job() (
  grep -E 'HIZO_ADDRS: ([a-z0-9.-]+:7300,?)+$' "$1"
  HOME=$(mktemp -d -p "$GIVEN")
  HIZO_TOKEN_FILE= GITHUB_PATH=$HOME/path
  echo /usr/bin:/bin >"$GITHUB_PATH"
  sed -n "s/^$2//p" "$1" | while read -r step; do PATH=$(paste -sd: "$GITHUB_PATH") sh -ec "$step"; done | grep 'password of 22 characters'
)

# A podman of its own, with Debian's busybox as the base image, so that no registry is needed.
containers() {
  CONTAINERS_STORAGE_CONF=$GIVEN/storage.conf CONTAINERS_CONF=$GIVEN/containers.conf
  printf '[storage]\ndriver="vfs"\ngraphroot="%s/g"\nrunroot="%s/r"\n' "$GIVEN" "$GIVEN" >"$CONTAINERS_STORAGE_CONF"
  printf '[containers]\ndefault_ulimits=["nofile=1024:1024","nproc=1024:1024"]\n[engine]\nruntime="runc"\nevents_logger="none"\ncgroup_manager="cgroupfs"\n[network]\nnetwork_config_dir="%s/n"\n' "$GIVEN" >"$CONTAINERS_CONF"
  mkdir -p "$GIVEN"/{n,root/bin,root/tmp}
  cp /bin/busybox "$GIVEN/root/bin/sh"
  # The program of the test is not static, unlike that of a release.
  cp -L --parents $(ldd /bin/busybox "$(command -v hizo)" | grep -o '/[^ ]* ' | sort -u) "$GIVEN/root"
  tar -C "$GIVEN/root" -c . | podman import - docker.io/library/busybox:latest
}

# before COMMAND: prepares the examples in the help of a command.
before() {
  HIZO_TOKEN_FILE=$GIVEN/engineer HIZO_CACERT=$GIVEN/ca.pem HIZO_ADDRS=$CLUSTER_ADDRS PATH=${PATH#"$GIVEN/sandbox:"}
  # The examples that need key shares use a second cluster, which the example of `cluster init` creates.
  case $1 in
    'cluster init' | 'cluster join-token' | 'cluster recover-access' | 'cluster seal' | 'cluster unseal' | operator*)
      HIZO_TOKEN_FILE=$GIVEN/first HIZO_CACERT=~/init/ca.pem HIZO_ADDRS=$NODE
      ;;
  esac
  case $1 in
    'cluster init')
      cp "$GIVEN/bootstrap" .
      grep -o 'age1.*' ~/anna.key >anna.pub
      hizo operator keygen -o ~/ben.key >ben.pub
      ;;
    'cluster join-token')
      echo "$PASSWORD" | hizo login --enroll --user first --code-file ~/init/enrollment --password-stdin
      hizo role grant Operator first
      echo n2 | sha256sum | cut -c-64 >identity-of-n2
      ;;
    'operator approve-access') RECOVERY_ID=$(hizo cluster recover-access --json | jq -r .id) ;;
    'operator shares') hizo cluster rotate key-holder-shares ;;
    'lease renew') HIZO_TOKEN_FILE=~/train.token ;;
    'audit sink confirm')
      CHANGE_ID=$(hizo audit sink list --json | jq -r '.changes[0].id')
      HIZO_TOKEN_FILE=$GIVEN/erin
      login_as erin
      ;;
    'audit sink status')
      hizo audit sink put siem --kind https --option url="$SIEM_URL" --option ca=@siem-ca.pem --credential-file ~/siem.token --now
      until hizo audit sink status siem --json | jq -e '.sinks[0].next | tonumber > 20'; do sleep 0.2; done
      ;;
    start)
      (umask 077; echo s3cret >~/siem.token)
      project
      cp "$GIVEN/jwks.json" .
      mkdir init
      cp "$GIVEN/trust" init/
      printf train_a >user.txt
      printf s3cret | tee password.txt >key.txt
      echo 'permit (principal == Hizo::Workload::"ml/train", action == Hizo::Action::"inject", resource in Hizo::Vault::"ml");' >train.cedar
      cp "$GIVEN/pod-token" ~/pod.jwt
      ;;
    'workload create') hizo workload create ml/evaluate ;;
    'vault delete') hizo vault create scratch ;;
    'vault delegate') hizo vault create vision ;;
    'secret edit') EDITOR='sed -i s/hf-/hf-new-/' VISUAL= ;;
    'secret watch')
      (until [ -e "$GIVEN/watched" ]; do hizo secret put ml/tick n=1 --replace; sleep 0.2; done) >/dev/null 2>&1 &
      ;;
    'secret consumers') touch "$GIVEN/watched" ;;
    'lease show')
      echo 'permit (principal == Hizo::Workload::"ml/train", action == Hizo::Action::"lease", resource in Hizo::Vault::"ml");' >"$GIVEN/lease.cedar"
      hizo policy put lease @"$GIVEN/lease.cedar"
      # A run that is killed leaves its lease behind.
      hizo --token-file ~/train.token run --env U=hizo-lease://ml/trainer#username -- sh -c 'kill -9 $PPID' || true
      LEASE_ID=$(hizo lease list --role ml/trainer --json | grep -o '[0-9a-f]\{32\}' | sed -n 1p)
      ;;
    'pipeline reencrypt')
      hizo pipeline encrypt --pipeline ml/train --name API_KEY --key train.pub --from key.txt >key.enc
      echo "API_KEY=$(cat key.enc)" >job.env
      ;;
    'auth id-token publish') HIZO_TOKEN_FILE=~/train.token ;;
    'user disable')
      user dave
      hizo role grant SecurityEngineer dave
      (HIZO_TOKEN_FILE=$GIVEN/dave; login_as dave; hizo policy put old-job @train.cedar; hizo policy put old-test @train.cedar)
      ;;
    'lease role put')
      psql -d postgres -c 'CREATE DATABASE train' -c "CREATE ROLE readers; CREATE ROLE train_a LOGIN PASSWORD 's3cret'; CREATE ROLE train_b LOGIN"
      hizo secret put ml/db-admin username="$PGUSER" password="$PGPASSWORD"
      PGPASSWORD=
      ;;
    run)
      hizo pipeline env set ml/train API_KEY=@key.enc
      HIZO_TOKEN_FILE=~/train.token
      ;;
    agent)
      printf 'pipeline: true\ncommand: {argv: [python3, train.py]}\n' >agent.yaml
      HIZO_TOKEN_FILE=~/train.token
      ;;
    'integration s3-credentials') hizo secret put ml/s3 access_key_id=a secret_access_key=s3cret ;;
    'integration slurm setup') sandbox_hizo ;;
    'context list') echo "$PASSWORD" | hizo login --user alice --password-stdin --context prod --token-file ~/prod.token ;;
    'backup verify') cp "$BACKUPS"/*.hizobackup hizo.hizobackup ;;
  esac
}

# rotated_database leaves ml/db as the guide to database rotation does, and its password in $leaked.
rotated_database() {
  leaked=$(openssl rand -hex 16) rotator=$(openssl rand -hex 16)
  psql postgres -c 'CREATE DATABASE train'
  psql train -c "CREATE ROLE hizo_rotator LOGIN CREATEROLE PASSWORD '$rotator'; SET ROLE hizo_rotator;
    CREATE ROLE train_a LOGIN PASSWORD '$leaked'; CREATE ROLE train_b LOGIN"
  hizo vault create ml
  printf %s "$rotator" | hizo secret put ml/db-admin username=hizo_rotator password=-
  printf %s "$leaked" | hizo secret put ml/db username=train_a password=-
  hizo rotation set ml/db --every 720h --target postgresql --option host="$PGHOST" --option port="$PGPORT" \
    --option ca=@db-ca.pem --option database=train --option admin=ml/db-admin --option roles=train_a,train_b \
    --grace 1h --wait-for-consumers
  PGPASSWORD=$leaked psql -U train_a train -c 'SELECT 1'
}
