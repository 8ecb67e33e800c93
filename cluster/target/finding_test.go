package target

import (
	"errors"
	"testing"
)

func TestFindingsAreExplained(t *testing.T) {
	var r Report
	r.Check(nil, "db:5432 is the primary")
	r.Check(&Error{Message: "role b not found at db:5432: create it with CREATE ROLE"}, "%s may change b", "root")
	r.Check(errors.New("text from a server"), "the login works")
	r.Add(Warning, "a and b differ in ownership: one owns objects; give them to a group role")
	r.Add(Failed, "db has no aclfile: give it one, or set option save to config or none")
	r.Add(Unchecked, "whether the other nodes have the command: any node can become the leader")
	r.Add(Failed, "db:1 does not respond in time")
	for i, want := range [][3]string{
		{"db:5432 is the primary", "", ""},
		{"could not confirm that root may change b", "role b not found at db:5432", "create it with CREATE ROLE"},
		{"could not show that the login works", "", ""},
		{"a and b differ in ownership", "one owns objects", "give them to a group role"},
		{"db has no aclfile", "", "give it one, or set option save to config or none"},
		{"whether the other nodes have the command", "any node can become the leader", ""},
		{
			"db:1 does not respond in time", "",
			"check the address and the TLS options, and that Hizo's nodes can reach the server",
		},
	} {
		if title, detail, fix := r.Findings[i].Explain(); [3]string{title, detail, fix} != want {
			t.Errorf("got %q, %q, %q; want %q", title, detail, fix, want)
		}
	}
}
