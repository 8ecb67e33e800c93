package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"debug/buildinfo"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

// serverName is a name that all nodes' certificates have.
const serverName = "cluster.hizo.internal"

// hizoCluster is a development cluster (`hizod dev`) with three nodes.
type hizoCluster struct {
	system
	dev     *exec.Cmd
	conns   []*grpc.ClientConn
	secrets []hizov1.SecretServiceClient
	token   string
	value   []byte
	keys    int
	status  *hizov1.StatusResponse
}

func startHizo(ctx context.Context, name, program, dir string, o options) (_ *hizoCluster, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	log, err := os.Create(dir + ".log")
	if err != nil {
		return nil, err
	}
	defer log.Close()
	h := &hizoCluster{value: bytes.Repeat([]byte("v"), o.valueSize), keys: o.keys}
	h.dev = exec.Command(program, "dev", "--nodes", "3", "--dir", dir, "--hsm", o.hsm)
	h.dev.Stdout, h.dev.Stderr = log, log
	h.dev.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := h.dev.Start(); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			h.Close()
		}
	}()
	env, err := waitEnv(ctx, filepath.Join(dir, "env"), log.Name())
	if err != nil {
		return nil, err
	}
	ca, err := os.ReadFile(env["HIZO_CACERT"])
	if err != nil {
		return nil, err
	}
	token, err := os.ReadFile(env["HIZO_TOKEN_FILE"])
	if err != nil {
		return nil, err
	}
	h.token = strings.TrimSpace(string(token))
	creds := credentials.NewTLS(&tls.Config{RootCAs: pool(ca), ServerName: serverName, MinVersion: tls.VersionTLS13})
	addrs := strings.Split(env["HIZO_ADDRS"], ",")
	leader, err := h.findLeader(ctx, addrs, creds)
	if err != nil {
		return nil, err
	}
	pids := make([]int, len(addrs))
	for i := range pids {
		text, err := os.ReadFile(filepath.Join(dir, "nodes", fmt.Sprint(i+1), "pid"))
		if err == nil {
			_, err = fmt.Sscan(string(text), &pids[i])
		}
		if err != nil {
			return nil, err
		}
	}
	h.system = system{
		name: name, version: fmt.Sprintf("%s (%s, %s)", name, commitOf(program), h.status.SealKind),
		put: h.put, read: h.reveal, pids: leaderFirst(pids, slices.Index(addrs, leader)),
	}
	if name != hizoBefore {
		h.http = h.overHTTP(leader, ca)
	}
	for range connections {
		conn, err := grpc.NewClient("passthrough:///"+leader, grpc.WithTransportCredentials(creds))
		if err != nil {
			return nil, err
		}
		h.conns = append(h.conns, conn)
		h.secrets = append(h.secrets, hizov1.NewSecretServiceClient(conn))
	}
	if _, err := hizov1.NewVaultServiceClient(h.conns[0]).CreateVault(h.mutation(ctx), &hizov1.CreateVaultRequest{Name: "bench"}); err != nil {
		return nil, err
	}
	for i := range o.keys {
		if err := h.put(ctx, i, 0); err != nil {
			return nil, err
		}
	}
	return h, nil
}

// waitEnv waits until the development cluster has written its environment file.
func waitEnv(ctx context.Context, path, log string) (map[string]string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		data, err := os.ReadFile(path)
		if err == nil {
			env := make(map[string]string)
			for line := range strings.Lines(string(data)) {
				if name, value, ok := strings.Cut(strings.TrimPrefix(strings.TrimSpace(line), "export "), "="); ok {
					env[name] = strings.Trim(value, `'"`)
				}
			}
			return env, nil
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("the development cluster did not start; see %s", log)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func (h *hizoCluster) findLeader(ctx context.Context, addrs []string, creds credentials.TransportCredentials) (string, error) {
	for _, addr := range addrs {
		conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(creds))
		if err != nil {
			return "", err
		}
		st, err := hizov1.NewClusterServiceClient(conn).Status(h.auth(ctx), &hizov1.StatusRequest{})
		conn.Close()
		if err != nil {
			return "", err
		}
		if st.Role == "leader" {
			h.status = st
			return addr, nil
		}
	}
	return "", fmt.Errorf("none of %v is the leader", addrs)
}

// commitOf returns the commit that a program was built from. If the program does not know it, commitOf returns the name of its file.
func commitOf(program string) string {
	if info, err := buildinfo.ReadFile(program); err == nil {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				return s.Value[:7]
			}
		}
	}
	return filepath.Base(program)
}

func (h *hizoCluster) auth(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+h.token)
}

func (h *hizoCluster) mutation(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(h.auth(ctx), "hizo-request-id", uuid.Must(uuid.NewV7()).String())
}

func (h *hizoCluster) put(ctx context.Context, client, i int) error {
	_, err := h.secrets[client%connections].Put(h.mutation(ctx), &hizov1.PutRequest{
		Vault: "bench", Path: keyName(client, i, h.keys), Fields: map[string][]byte{"value": h.value}})
	return err
}

func (h *hizoCluster) reveal(ctx context.Context, client, i int) error {
	r, err := h.secrets[client%connections].Reveal(h.auth(ctx), &hizov1.RevealRequest{
		Vault: "bench", Path: keyName(client, i, h.keys), Field: "value"})
	if err == nil && len(r.Fields["value"]) != len(h.value) {
		return fmt.Errorf("revealed %d bytes", len(r.Fields["value"]))
	}
	return err
}

func (h *hizoCluster) Close() {
	for _, c := range h.conns {
		c.Close()
	}
	h.dev.Process.Signal(syscall.SIGTERM)
	h.dev.Wait()
}
