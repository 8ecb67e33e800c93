// Package request has what all services need to handle a request: the limits, validation of names
// and lifetimes, pagination, and the subjects that the gate authorizes.
package request
