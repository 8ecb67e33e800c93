package slurm

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// RunDir is the directory with the token files of running jobs. It is not in /tmp or /dev/shm,
// which Slurm's job_container/tmpfs plugin hides from jobs.
//
//	JOB@NODE/token     the job's user can read it
//	JOB@NODE/job.json  the Job as the Prolog saw it
const RunDir = "/run/hizo-slurm"

const (
	tokenFile = "token"
	jobFile   = "job.json"
)

// Job describes a Slurm job on one node, and is encoded as the "slurm" claim of the job's token. It
// contains no user-controlled text, such as the job's name.
type Job struct {
	ID        string `json:"job"`
	Node      string `json:"node"`
	UID       uint32 `json:"uid"`
	User      string `json:"user,omitempty"`
	Partition string `json:"partition,omitempty"`
}

// jobName matches JOB@NODE names that are safe to use as directory names.
var jobName = lazyregexp.New(`^\d{1,20}@[\w.-]{1,200}$`)

func (j Job) name() string { return j.ID + "@" + j.Node }

// JobOf builds a Job from the environment variables that Slurm passes to the Prolog and Epilog, the
// scripts that it runs before and after each job.
func JobOf(getenv func(string) string) (Job, error) {
	uid, err := strconv.ParseUint(getenv("SLURM_JOB_UID"), 10, 32)
	j := Job{
		ID: getenv("SLURM_JOB_ID"), Node: getenv("SLURMD_NODENAME"), UID: uint32(uid),
		User: getenv("SLURM_JOB_USER"), Partition: getenv("SLURM_JOB_PARTITION"),
	}
	// reject the maximum UID, which system calls interpret as "do not change the user"
	if err != nil || uid == math.MaxUint32 || !jobName().MatchString(j.name()) {
		return Job{},
			errors.New("SLURM_JOB_ID, SLURM_JOB_UID and SLURMD_NODENAME name no job: this command is for Slurm's Prolog and Epilog")
	}
	return j, nil
}

// Begin writes the token of a job below runDir. It replaces the token of any earlier job with the
// same number.
func (j Job) Begin(runDir, token string) error {
	dir := filepath.Join(runDir, j.name())
	for _, d := range []string{runDir, dir} {
		if err := makeDir(d); err != nil {
			return err
		}
	}
	if err := errors.Join(writeJSON(dir, jobFile, 0o600, j),
		write(dir, tokenFile, 0o400, []byte(token+"\n"))); err != nil {
		return err
	}
	path := filepath.Join(dir, tokenFile)
	// Set the access time to 0, so that neverRead can later tell whether the job has read the
	// token.
	return errors.Join(os.Chtimes(path, time.Unix(0, 0), time.Time{}), grantRead(path, j.UID))
}

// End removes the files that Begin wrote. It returns the Job that Begin saved, which may be more
// complete than j. The `used` result is false if the job never read its token.
func (j Job) End(runDir string) (begun Job, used bool, err error) {
	dir := filepath.Join(runDir, j.name())
	if err := onlyRootWrites(dir); errors.Is(err, fs.ErrNotExist) {
		return j, false, nil
	} else if err != nil {
		return j, false, err
	}
	if err = readJSON(dir, jobFile, &begun); err != nil {
		begun = j
	}
	used = !neverRead(filepath.Join(dir, tokenFile))
	if removed := os.RemoveAll(dir); removed != nil {
		err = errors.Join(err, fmt.Errorf("the token of job %s stays: %w", j.ID, removed))
	}
	return begun, used, err
}

// ExportAll returns a copy of env that makes srun pass all variables on to its tasks. Otherwise, in
// a job submitted with --export=NONE or --export=NAME, srun would silently drop the injected
// variables. An explicit --export flag on srun still takes precedence.
func ExportAll(env []string) []string {
	env = slices.Clone(env)
	for i, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		if (name == "SLURM_EXPORT_ENV" || name == "SRUN_EXPORT_ENV") && !strings.HasPrefix(value, "ALL,") {
			env[i] = name + "=ALL"
		}
	}
	return env
}
