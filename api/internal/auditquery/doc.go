// Package auditquery finds audit records, and tells which of them released which value. It defines
// the detail texts that services write and that queries parse; they are a stored format.
package auditquery
