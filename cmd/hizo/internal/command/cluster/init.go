package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/hizo/hizo/api/bootstrap"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/keyshare"
	"github.com/hizo/hizo/cmd/internal/about"
)

type initCmd struct {
	Bootstrap       string   `required:"" type:"path" placeholder:"FILE" help:"Bootstrap file from the data directory of the uninitialized node."`
	KeyHolder       []string `required:"" sep:"none" placeholder:"RECIPIENT" help:"A key holder's age recipient (public key), or @FILE. Repeat for each key holder."`
	Threshold       uint32   `required:"" placeholder:"N" help:"Number of key holders required to unseal the cluster."`
	Name            string   `default:"hizo" help:"The cluster's name."`
	Out             string   `type:"path" placeholder:"DIR" help:"Output directory for the CA certificate, trust file, encrypted shares, enrollment code and one-time link. It must not contain another cluster's files."`
	RequireHardware bool     `help:"Reject nodes whose keys are not in an HSM, TPM or KMS."`
}

func (c *initCmd) Run(s *cli.Session) error {
	boot, err := bootstrap.Read(c.Bootstrap)
	if err != nil {
		return err
	}
	keyHolders, err := keyshare.ParseRecipients(c.KeyHolder)
	if err != nil {
		return err
	}
	if c.Threshold < 1 || int(c.Threshold) > len(keyHolders) {
		return fmt.Errorf("--threshold %d does not fit %d key holders: choose a number from 1 to %d", c.Threshold,
			len(keyHolders), len(keyHolders))
	}
	// Check the output directory before initializing the cluster. The cluster returns the unseal
	// shares only once, so a failed write would lose them.
	if c.Out != "" {
		if err := c.prepare(len(keyHolders)); err != nil {
			return err
		}
	}
	pin, err := boot.Pin()
	if err != nil {
		return err
	}
	addr := boot.Address
	if len(s.Flags.Addrs) > 0 {
		addr = s.Flags.Addrs[0]
	}
	cl, err := client.New(client.Config{
		Addrs: []string{addr}, PinnedKey: &pin, Timeout: s.Flags.Timeout, UserAgent: "hizo/" + about.Version(),
		Sending: s.RecordRequest,
	})
	if err != nil {
		return err
	}
	defer cl.Close()
	made, err := cl.Cluster().Init(s.Ctx, &hizov1.InitRequest{
		BootstrapToken: boot.Token, Name: c.Name, KeyHolders: keyHolders, Threshold: c.Threshold,
		RequireHardware: c.RequireHardware, Link: true,
	})
	if err != nil {
		return err
	}
	if c.Out != "" {
		if err := c.write(made); err != nil {
			s.Note("warning: not every file could be written into %s (%v): keep the following output, it is not shown again", c.Out, err)
			return c.print(s, made, addr, "")
		}
	}
	return c.print(s, made, addr, c.Out)
}

func shareFile(i int) string { return fmt.Sprintf("share-%d.age", i+1) }

// files returns the contents of the files to write to --out, keyed by file name. Pass a nil
// response to get only the file names.
func (c *initCmd) files(made *hizov1.InitResponse, keyHolders int) map[string][]byte {
	files := map[string][]byte{
		"ca.pem":     made.GetCaPem(),
		"trust":      []byte(strings.TrimSpace(made.GetTrust()) + "\n"),
		"enrollment": []byte(made.GetEnrollmentCode() + "\n"),
	}
	if made == nil || made.GetLinkCode() != "" {
		files["link"] = []byte(cli.LinkURL("", made.GetLinkCode()) + "\n")
	}
	for i := range keyHolders {
		files[shareFile(i)] = nil
		if shares := made.GetKeyHolderShares(); i < len(shares) {
			files[shareFile(i)] = shares[i]
		}
	}
	return files
}

// prepare creates the --out directory and checks that all files can be written to it.
func (c *initCmd) prepare(keyHolders int) error {
	if err := os.MkdirAll(c.Out, 0o700); err != nil {
		return fmt.Errorf("--out: %w", err)
	}
	for name := range c.files(nil, keyHolders) {
		if _, err := os.Lstat(filepath.Join(c.Out, name)); !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("--out: %s exists in %s: choose another directory", name, c.Out)
		}
	}
	probe, err := os.CreateTemp(c.Out, ".probe-*")
	if err != nil {
		return fmt.Errorf("--out: %w", err)
	}
	return errors.Join(probe.Close(), os.Remove(probe.Name()))
}

func (c *initCmd) write(made *hizov1.InitResponse) error {
	var errs []error
	for name, data := range c.files(made, len(made.GetKeyHolderShares())) {
		mode := os.FileMode(0o600)
		if name == "ca.pem" || name == "trust" {
			mode = 0o644
		}
		errs = append(errs, cli.WriteNew(filepath.Join(c.Out, name), data, mode))
	}
	return errors.Join(errs...)
}

// initialized is the JSON output of `hizo cluster init`. It uses strings for the fields that are
// bytes in the protobuf response.
type initialized struct {
	ClusterID         string   `json:"cluster_id"`
	CA                string   `json:"ca_pem"`
	Trust             string   `json:"trust"`
	KeyHolderShares   []string `json:"key_holder_shares"`
	EnrollmentCode    string   `json:"enrollment_code"`
	EnrollmentExpires int64    `json:"enrollment_expires_unix,string"`
	Link              string   `json:"link,omitempty"`
	Directory         string   `json:"directory,omitempty"`
}

func (c *initCmd) print(s *cli.Session, made *hizov1.InitResponse, addr, dir string) error {
	r := initialized{
		ClusterID: made.GetClusterId(), CA: string(made.GetCaPem()), Trust: made.GetTrust(),
		EnrollmentCode: made.GetEnrollmentCode(), EnrollmentExpires: made.GetEnrollmentExpiresUnix(), Directory: dir,
	}
	if code := made.GetLinkCode(); code != "" {
		r.Link = cli.LinkURL("", code)
	}
	for _, share := range made.GetKeyHolderShares() {
		r.KeyHolderShares = append(r.KeyHolderShares, string(share))
	}
	if s.Flags.Format != "table" {
		return s.ShowValue(r, cli.Table{})
	}
	var b strings.Builder
	cli.Table{Rows: [][]string{{"cluster", r.ClusterID}, {"trust", r.Trust}}}.Write(&b)
	enroll, ca := "hizo login --enroll --user NAME", "FILE"
	if dir == "" {
		fmt.Fprintf(&b, "\nCA of the cluster (save it as a file and set HIZO_CACERT to that file):\n%s", r.CA)
		for i, share := range r.KeyHolderShares {
			fmt.Fprintf(&b, "\nShare of key holder %d, encrypted to that key holder's key:\n%s", i+1,
				strings.TrimRight(share, "\n")+"\n")
		}
		fmt.Fprintf(&b, "\nEnrollment code of the first SecurityEngineer, valid once until %s:\n%s\n",
			cli.FormatTime(r.EnrollmentExpires), r.EnrollmentCode)
	} else { // the results are in files, so print only the file names and not the enrollment code
		fmt.Fprintf(&b,
			"\nIn %s: ca.pem, trust, share-1.age to %s for the key holders, and enrollment,\nthe code of the first SecurityEngineer, valid once until %s\n",
			dir, shareFile(len(r.KeyHolderShares)-1), cli.FormatTime(r.EnrollmentExpires))
		enroll += " --code-file " + filepath.Join(dir, "enrollment")
		ca = filepath.Join(dir, "ca.pem")
	}
	b.WriteString("The shares are numbered in the order of --key-holder.\n")
	switch {
	case r.Link == "":
		s.Note("warning: the cluster created no one-time link for the web UI: `hizo user link NAME --by-key-holders` creates one")
	case dir == "":
		fmt.Fprintf(&b,
			"\nOne-time link for that user's passkey, with the same expiry. Prefix it with the address of the web UI:\n%s\n", r.Link)
	default:
		b.WriteString("The file link holds the one-time link for that user's passkey, with the same expiry. Prefix it with the address of the web UI.\n")
	}
	if _, err := s.Stdout.WriteString(b.String()); err != nil {
		return err
	}
	s.Note("next: give each key holder their share, then run: %s --addrs %s --cacert %s", enroll, addr, ca)
	return nil
}
