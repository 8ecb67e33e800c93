// Package auditquery searches the audit log, and determines which records released which value. It
// defines the detail strings that services write and queries parse; they are a stored format.
package auditquery
