//go:build openbao

package main

import "github.com/openbao/openbao/api/v2"

var (
	newClient   = api.NewClient
	withCAS     = api.WithCheckAndSet
	errNotFound = api.ErrSecretNotFound
)

type (
	client       = api.Client
	watcherInput = api.LifetimeWatcherInput
	rejection    = api.ResponseError
)
