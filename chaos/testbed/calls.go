package testbed

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// Sleep waits for d. It returns false if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// Await calls the `check` function until it returns nil. Each call has a timeout of 3 s. If ctx is
// done first, Await returns the function's last error.
func Await(ctx context.Context, what string, check func(ctx context.Context) error) error {
	for {
		try, cancel := context.WithTimeout(ctx, 3*time.Second)
		err := check(try)
		cancel()
		if err == nil {
			return nil
		}
		if !Sleep(ctx, 50*time.Millisecond) {
			return fmt.Errorf("until %s: %w: %w", what, ctx.Err(), err)
		}
	}
}

// ClientKey returns a new random client key for a login.
func ClientKey() []byte {
	key := make([]byte, 32)
	rand.Read(key)
	return key
}

// Put stores a new version of a secret that has one field.
func Put(ctx context.Context, c *client.Client, vault, path, field string, value []byte) error {
	_, err := c.Secrets().Put(ctx, &hizov1.PutRequest{Vault: vault, Path: path, Fields: map[string][]byte{field: value}})
	return err
}

// Permit stores a policy that permits a workload (VAULT/NAME) one action on a whole vault. The
// policy has the name of the action.
func Permit(ctx context.Context, c *client.Client, workload, action, vault string) error {
	_, err := c.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: action, Text: fmt.Sprintf(
		`permit (principal == Hizo::Workload::%q, action == Hizo::Action::%q, resource in Hizo::Vault::%q);`,
		workload, action, vault)})
	return err
}

// Export writes the audit log from the given sequence number on to w, and returns the number of
// bytes written.
func Export(ctx context.Context, c *client.Client, from uint64, w io.Writer) (size int, err error) {
	stream, err := c.Audit().Export(ctx, &hizov1.ExportRequest{From: from})
	for err == nil {
		var chunk *hizov1.ExportChunk
		if chunk, err = stream.Recv(); err == nil {
			size += len(chunk.GetData())
			_, err = w.Write(chunk.GetData())
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return size, err
}
