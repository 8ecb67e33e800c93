package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	s3target "github.com/hizo/hizo/cluster/target/s3"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/testenv"
)

// s3Job is a boto3 script that is unaware of Hizo. For each line of input it makes a request with
// the same client, and prints the access key that signed the request.
const s3Job = `
import boto3, re, sys
s3, signed = boto3.client("s3", endpoint_url=sys.argv[1]), []
s3.meta.events.register("before-send", lambda request, **_: signed.append(request.headers["Authorization"].decode()))
for _ in sys.stdin:
    s3.list_buckets()
    print(re.search("Credential=([^/]+)", signed[-1])[1], flush=True)
`

// startS3Job starts boto3 with the AWS configuration in dir. For each request, libfaketime advances
// the script's clock by the given duration.
func startS3Job(t *testing.T, dir, endpoint string) (request func(ahead time.Duration) (key string)) {
	faketime, _ := filepath.Glob("/usr/lib/*/faketime/libfaketime.so.1")
	if _, err := os.Stat("/usr/lib/python3/dist-packages/boto3"); err != nil || len(faketime) == 0 {
		testenv.Missing(t, errors.New("python3-boto3 or faketime is not installed"))
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	job := exec.CommandContext(ctx, "/usr/bin/python3", "-c", s3Job, endpoint)
	job.Dir, job.Stderr = dir, t.Output()
	job.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "AWS_CONFIG_FILE=config", "AWS_EC2_METADATA_DISABLED=true",
		quickRace,
		"LD_PRELOAD=" + faketime[0], "FAKETIME_TIMESTAMP_FILE=clock", "FAKETIME_NO_CACHE=1",
		"FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1",
	}
	in, err := job.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := job.StdoutPipe()
	if err == nil {
		err = job.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = job.Wait() })
	lines := bufio.NewScanner(out)
	return func(ahead time.Duration) string {
		t.Helper()
		if ahead != 0 {
			if err := os.WriteFile(filepath.Join(dir, "clock"), fmt.Appendf(nil, "+%.0f\n", ahead.Seconds()),
				0o600); err != nil {
				t.Fatal(err)
			}
		}
		if fmt.Fprintln(in); !lines.Scan() {
			t.Fatal("the job's request failed")
		}
		return lines.Text()
	}
}

// boto3 switches to the new access key by itself during a rotation that has no grace period. The
// old key works until its expiry, even across a change of leader.
func TestS3ClientChangesOver(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster and an S3 server")
	}
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s3 := servertest.StartS3(t, 1)
	old, gateway := s3.User(t, "train"), s3.Gateways[0]
	loopback := target.Guard{Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}}
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{"s3": s3target.New(loopback)}})
	nodes := &clustertest.Clock{}
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Clock: nodes, LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{rotations.RunLeaderTask}
		}},
		Configure: func(conf *api.Config) { conf.Rotations = rotations },
	})
	ctx, dir := t.Context(), t.TempDir()
	c.Vault("ml")
	must(c.Engineer.Secrets().Put(ctx, &hizov1.PutRequest{Vault: "ml", Path: "s3", Fields: map[string][]byte{
		"access_key_id": []byte(old.ID), "secret_access_key": []byte(old.Secret),
	}}))
	must(c.Engineer.Rotations().Set(ctx, &hizov1.SetRotationRequest{
		Vault: "ml", Path: "s3", Target: "s3", Options: s3.Config(), EverySeconds: 86400, WaitForConsumers: true,
		DeadlineSeconds: 1,
	}))
	train := c.Workload("ml/train",
		`permit (principal == Hizo::Workload::"ml/train", action == Hizo::Action::"inject", resource in Hizo::Vault::"ml");`)
	for file, content := range map[string]string{
		"token": train.Token, "hizo.pem": string(c.CA), "s3.pem": s3.CA, "clock": "+0\n",
		"config": "[default]\nregion = us-east-1\nca_bundle = s3.pem\n" +
			"credential_process = hizo integration s3-credentials ml/s3 --lifetime 20m --token-file token --cacert hizo.pem --addrs " + strings.Join(c.Addrs(), ","),
	} {
		must(nil, os.WriteFile(filepath.Join(dir, file), []byte(content), 0o600))
	}
	await := func(stage string) (r *hizov1.Rotation) {
		t.Helper()
		c.Await("the stage "+stage, func() bool {
			c.Put("ml", "other", "f", "cluster time goes on")
			r, _ = c.Engineer.Rotations().Get(ctx, &hizov1.GetRotationRequest{Vault: "ml", Path: "s3"})
			return r.GetStage() == stage
		})
		return r
	}
	advanceTo := func(unix int64) {
		for nodes.Now().Unix() < unix {
			nodes.Advance(min(time.Unix(unix, 0).Sub(nodes.Now()), 4*time.Minute))
			c.Put("ml", "other", "f", "cluster time goes on")
		}
	}

	request := startS3Job(t, dir, servertest.HTTPS(gateway.Port))
	if key := request(0); key != old.ID {
		t.Fatalf("the job began with the key %s", key)
	}
	must(c.Engineer.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: "s3"}))
	r := await("promoted")
	if len(r.GetRecipients()) != 1 || r.GetRetiresUnix() != r.GetRecipients()[0].GetUntilUnix()+60 {
		t.Fatalf("the old key does not end a minute after its end date: %v", r)
	}
	advanceTo(r.GetRecipients()[0].GetUntilUnix())
	c.Kill(c.Leader())
	await("promoted")
	if key := request(0); key != old.ID {
		t.Fatalf("the job did not keep its key, and has %s", key)
	}
	fresh := request(6 * time.Minute) // boto3 refreshes the key 15 minutes before it expires
	if fresh == old.ID {
		t.Fatal("the job has not changed its key")
	}
	advanceTo(r.GetRetiresUnix() + 1)
	await("idle")
	if gateway.Login(old) == nil {
		t.Error("the old key still works")
	}
	if key := request(6 * time.Minute); key != fresh {
		t.Errorf("after the rotation the job has the key %s", key)
	}
}
