// Package integration implements `hizo integration`, which provides credentials to S3 clients and
// identities to Slurm jobs.
package integration

// Cmd is `hizo integration`.
type Cmd struct {
	S3    s3CredentialsCmd `cmd:"" name:"s3-credentials" help:"Print an S3 key with its expiry, as an AWS credential_process."`
	Slurm slurmCmd         `cmd:"" help:"Give each Slurm job its own identity."`
}
