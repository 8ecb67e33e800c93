// Package helm_test tests the Helm chart with a real API server and controller manager. It starts no
// kubelet, which would change kernel settings. Run it with `make e2e SUITE=kubernetes`.
package helm_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

var enabled = flag.Bool("kubernetes", false, "run the tests, which need kube-apiserver, helm and bwrap")

const issuer = "https://kubernetes.default.svc.cluster.local"

// try runs a program, and returns its standard output. The error includes its standard error.
func try(stdin string, argv ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", argv[0], err, &stderr)
	}
	return string(out), err
}

func run(t *testing.T, argv ...string) string {
	t.Helper()
	out, err := try("", argv...)
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return out
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func decode[T any](t *testing.T, text string) (v T) {
	t.Helper()
	must(t, json.Unmarshal([]byte(text), &v))
	return v
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	must(t, err)
	return string(text)
}

func write(t *testing.T, path, text string) string {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, []byte(text), 0o755))
	return path
}

// await polls until check succeeds.
func await(t *testing.T, check func() error) {
	t.Helper()
	deadline := time.Now().Add(3 * time.Minute)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
		time.Sleep(300 * time.Millisecond)
	}
}

func awaitCommand(t *testing.T, argv ...string) {
	t.Helper()
	await(t, func() error {
		_, err := try("", argv...)
		return err
	})
}

// start runs a server until the test ends.
func start(t *testing.T, stop os.Signal, argv ...string) {
	t.Helper()
	var log bytes.Buffer
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &log, &log, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM} // in case the test times out
	must(t, cmd.Start())
	t.Cleanup(func() {
		err := errors.Join(cmd.Process.Signal(stop), cmd.Wait())
		if t.Failed() {
			t.Logf("%s: %v\n%s", argv[0], err, log.Bytes()[max(0, log.Len()-1500):])
		}
	})
}

func freePort(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	return fmt.Sprint(l.Addr().(*net.TCPAddr).Port)
}

// newCertificate returns the files of a self-signed certificate for 127.0.0.1.
func newCertificate(t *testing.T) (cert, key string) {
	dir := t.TempDir()
	cert, key = dir+"/cert.pem", dir+"/key.pem"
	run(t, "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test",
		"-addext", "subjectAltName=IP:127.0.0.1", "-out", cert, "-keyout", key)
	return cert, key
}

// startKubernetes starts a control plane, and points kubectl and helm at it.
func startKubernetes(t *testing.T) {
	dir, port := t.TempDir(), freePort(t)
	etcd := "http://127.0.0.1:" + freePort(t)
	start(t, os.Kill, "etcd", "--data-dir", dir+"/etcd", "--unsafe-no-fsync", "--listen-client-urls", etcd,
		"--advertise-client-urls", etcd, "--listen-peer-urls", "http://127.0.0.1:"+freePort(t))
	cert, key := newCertificate(t)
	start(t, os.Kill, "kube-apiserver", "--etcd-servers", etcd, "--bind-address=127.0.0.1", "--secure-port", port,
		"--advertise-address=192.0.2.1", "--service-cluster-ip-range=10.96.0.0/24",
		"--tls-cert-file", cert, "--tls-private-key-file", key, "--authorization-mode=RBAC",
		"--token-auth-file", write(t, dir+"/tokens", "admin,admin,admin,system:masters\n"),
		"--service-account-issuer", issuer, "--service-account-key-file", key,
		"--service-account-signing-key-file", key, "--feature-gates=MutatingAdmissionPolicy=true,ImageVolume=true",
		"--runtime-config=admissionregistration.k8s.io/v1beta1=true")
	config := write(t, dir+"/kubeconfig", fmt.Sprintf(`{apiVersion: v1, kind: Config, current-context: test,
		clusters: [{name: test, cluster: {server: "https://127.0.0.1:%s", certificate-authority: %q}}],
		users: [{name: test, user: {token: admin}}], contexts: [{name: test, context: {cluster: test, user: test}}]}`,
		port, cert))
	t.Setenv("KUBECONFIG", config)
	t.Setenv("KUBECACHEDIR", dir+"/cache")
	awaitCommand(t, "kubectl", "get", "--raw", "/readyz")
	start(t, os.Kill, "kube-controller-manager", "--kubeconfig", config, "--leader-elect=false", "--secure-port=0",
		"--controllers=job,statefulset,deployment,replicaset,serviceaccount")
	for _, kind := range []string{"PodMonitor", "PrometheusRule"} {
		_, err := try(fmt.Sprintf(`{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
			"metadata": {"name": "%ss.monitoring.coreos.com"}, "spec": {"group": "monitoring.coreos.com",
			"scope": "Namespaced", "names": {"plural": "%[1]ss", "kind": %q},
			"versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object",
			"x-kubernetes-preserve-unknown-fields": true}}}]}}`, strings.ToLower(kind), kind),
			"kubectl", "create", "-f", "-")
		must(t, err)
	}
}

func newNamespace(t *testing.T, name, securityLevel string) {
	run(t, "kubectl", "create", "namespace", name)
	run(t, "kubectl", "label", "namespace", name, "pod-security.kubernetes.io/enforce="+securityLevel)
	awaitCommand(t, "kubectl", "-n", name, "get", "serviceaccount", "default")
}

// startHizo starts three nodes, points hizo at them, and returns the audience. The service account
// train of the namespace ml gets DB_PASSWORD from the workloads ml/train and team.nlp/train.
func startHizo(t *testing.T) (audience string) {
	dir := t.TempDir()
	start(t, syscall.SIGTERM, "hizod", "dev", "--hsm=software", "--dir", dir+"/dev", "--exec",
		fmt.Sprintf("env | grep ^HIZO_ >%s/new && mv %[1]s/new %[1]s/env && exec tail -f /dev/null", dir))
	awaitCommand(t, "test", "-e", dir+"/env")
	for line := range strings.FieldsSeq(read(t, dir+"/env")) {
		name, value, _ := strings.Cut(line, "=")
		t.Setenv(name, value)
	}
	run(t, "hizo", "auth", "issuer", "put", "k8s", "--url", issuer,
		"--keys", write(t, dir+"/jwks.json", run(t, "kubectl", "get", "--raw", "/openid/v1/jwks")))
	for _, vault := range []string{"ml", "team.nlp"} {
		run(t, "hizo", "vault", "create", vault)
		run(t, "hizo", "secret", "import", vault+"/app", write(t, dir+"/.env", "DB_PASSWORD="+password+vault))
		run(t, "hizo", "workload", "create", vault+"/train")
		run(t, "hizo", "pipeline", "allow", vault+"/app", "workload/"+vault+"/train")
		run(t, "hizo", "auth", "binding", "put", vault+"/pod", "--issuer=k8s", "--workload=train",
			"--match=kubernetes.io.namespace=ml", "--match=kubernetes.io.serviceaccount.name=train")
	}
	return "hizo:" + decode[map[string]any](t, run(t, "hizo", "cluster", "status", "--json"))["cluster_id"].(string)
}
