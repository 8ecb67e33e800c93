// Package auditquery searches the audit log, and determines which records show that a secret value
// left the cluster (a release). It also defines the detail strings that services write into audit
// records and that queries parse. Those strings are stored in the log, so they must not change.
package auditquery
