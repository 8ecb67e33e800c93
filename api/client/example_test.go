package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// One DNS name that resolves to all nodes is enough. The token file is reread for each attempt, so
// a login by another process takes effect immediately.
func ExampleNew() {
	ca, err := os.ReadFile("/etc/hizo/ca.pem")
	if err != nil {
		log.Fatal(err)
	}
	c, err := client.New(client.Config{
		Addrs: []string{"hizo.example.org:7300"},
		CA:    ca,
		Token: client.TokenFile("/run/hizo/token"),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second) // the timeout covers all attempts
	defer cancel()
	who, err := c.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(who.GetPrincipal())
}

// A mutation with an unknown outcome is retried with its original request ID. It takes effect
// exactly once, whether or not the first attempt was applied.
func ExampleUnknownOutcomeError() {
	var c *client.Client // created with client.New
	put := &hizov1.PutRequest{Vault: "ml", Path: "db/main", Fields: map[string][]byte{"password": []byte("…")}}

	ctx := context.Background()
	_, err := c.Secrets().Put(ctx, put)
	if unknown, is := errors.AsType[*client.UnknownOutcomeError](err); is {
		_, err = c.Secrets().Put(client.WithRequestID(ctx, unknown.RequestID), put)
	}
	switch {
	case err == nil:
	case client.IsReason(err, hizov1.ReasonConflict):
		log.Print("somebody else was faster: read the secret and decide again")
	default:
		log.Fatal(err)
	}
}

// Changes arrive in order, each at least once, from any available node. A program that saves the
// cursor also gets the changes that happened while it was not running.
func ExampleClient_Watch() {
	var c *client.Client // created with client.New
	cursor := ""         // the cursor that the previous run saved, if any
	for change, err := range c.Watch(context.Background(), client.WatchConfig{
		Secrets: []string{"ml/db/main"}, Cursor: cursor,
	}) {
		if err != nil {
			log.Fatal(err) // the permission was revoked
		}
		if change.Kind == client.ChangePromoted {
			fmt.Println("version", change.Version, "is current")
		}
		cursor = change.Cursor
	}
	fmt.Println("resume from", cursor)
}
