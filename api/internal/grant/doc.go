// Package grant determines what a pipeline run may receive: referenced secrets, encrypted
// variables, upstreams and ID tokens. Some services deliver these to the run, and others only
// predict or explain what it would receive. They all use this package, so that they can't disagree.
package grant
