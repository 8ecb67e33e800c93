// Package grant determines what a pipeline run may receive: referenced secrets, sealed values,
// upstreams and ID tokens. The services that release these and the ones that only predict or
// explain a release share this code, so that they can't disagree.
package grant
