// Package request contains the request handling that all services share: limits, validation of
// names and lifetimes, pagination, and constructors for authorization subjects (gate.Subject).
package request
