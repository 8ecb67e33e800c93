// Package grant determines what a pipeline run may receive: referenced secrets, encrypted
// variables, upstreams and ID tokens. The services that deliver values and the services that
// preview a run share this package, so that their results agree.
package grant
