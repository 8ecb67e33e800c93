package main

import "errors"

// agentCmd takes any arguments, so that every use gets the same answer.
type agentCmd struct {
	Arguments []string `arg:"" optional:"" passthrough:"all" help:"The agent does not run on Windows."`
}

func (agentCmd) Run(*session) error {
	return errors.New("the agent does not run on Windows: use `hizo run`, or the client for Linux in WSL")
}
