// Package auditquery searches the audit log, and determines which records represent the release of
// which secret value. It defines the detail strings that services write and queries parse; they are
// part of the stored format.
package auditquery
