package fsm

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/hizo/hizo/fsm/snapshot"
)

var update = flag.Bool("update", false, "add formats that are new to the golden file")

// goldenText overrides the sample values of string fields in the golden file. By default, a field's
// sample value is its own name. Renaming a field would therefore change the golden bytes, so this
// map gives a renamed field its old name as the value.
var goldenText = map[string]string{"RPID": "Site"}

// fill recursively sets every exported field of v to a nonzero value that differs from the
// neighboring fields.
func fill(v reflect.Value, path string, n *int) {
	*n++
	switch v.Kind() {
	case reflect.Pointer:
		if v.IsNil() {
			v.Set(reflect.New(v.Type().Elem()))
		}
		fill(v.Elem(), path, n)
	case reflect.Struct:
		for i := range v.NumField() {
			if field := v.Type().Field(i); field.IsExported() {
				fill(v.Field(i), cmp.Or(goldenText[field.Name], field.Name), n)
			}
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 2, 2))
		for i := range 2 {
			fill(v.Index(i), fmt.Sprint(path, i), n)
		}
	case reflect.Array:
		for i := range v.Len() {
			fill(v.Index(i), path, n)
		}
	case reflect.String:
		v.SetString(path)
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64, reflect.Uint:
		v.SetUint(uint64(*n%250 + 1))
	case reflect.Int64, reflect.Int:
		v.SetInt(int64(*n) * 1_000_000_007)
	default:
		panic(v.Kind())
	}
}

func filled[T any](v *T) *T {
	n := 0
	fill(reflect.ValueOf(v), "", &n)
	return v
}

// goldens returns a sample encoding of every stored format, and the format's decoder if it has one.
func goldens() (names []string, forms map[string][]byte, back map[string]func(
	[]byte,
) (any, error), values map[string]any) {
	forms, back, values = map[string][]byte{}, map[string]func([]byte) (any, error){}, map[string]any{}
	add := func(name string, form []byte, value any, decode func([]byte) (any, error)) {
		names = append(names, name)
		forms[name], values[name], back[name] = form, value, decode
	}
	for _, kind := range kinds {
		body := kind.newBody()
		if body == nil {
			continue
		}
		n := int(kind.Number)
		fill(reflect.ValueOf(body), "", &n)
		add(fmt.Sprintf("body/%d", kind.Number), EncodeBody(body), body, func(b []byte) (any, error) {
			return kind.decodeBody(b)
		})
	}
	var command storedCommand
	n := 1
	fill(reflect.ValueOf(&command), "", &n)
	add("command", writeCommand(&command), command, func(b []byte) (any, error) {
		var c storedCommand
		if !readCommand(b[1:], &c) {
			return nil, ErrMalformed
		}
		return c, nil
	})
	entry := *filled(&Entry{})
	add("entry", EncodeEntry(entry), entry, func(b []byte) (any, error) { return DecodeEntry(b) })
	for _, name := range []string{
		ObjCluster, ObjUser("x"), ObjWorkload("x"), ObjRoles("user/x"), objHolder("r", "user/x"),
		objRevocations("user/x"),
		ObjToken(nil), ObjSecretID(nil), ObjEnrollment(nil), ObjJoinToken(nil), ObjCertificate(nil), ObjPolicies,
		ObjPolicy("x"),
		ObjVault("x"), ObjSecret("v", "p"), "version/x", "data/x", ObjKey("mac"), "keygen/x", ObjMember("x"), "deal/x",
		"checkpoint/x", "request/x",
		ObjPipeline("v", "p"), ObjRunner("workload/x"), ObjPipelineUser("v", "p", "user/x"),
		ObjEncryptedVariableRevocation("v", "p", nil), "event/x", keyEvents,
		"consumer/x", keyConsumers, objRecipients("v", "p"), objExposure("v", "p"),
		ObjIssuer("x"), ObjClaimBinding("x"), ObjAssertion(nil), ObjSSO, ObjSSOAccount("x"), objSSOSubject("i", "s"),
		ObjIDProvider, ObjIDAudiences("v", "p"),
		ObjVoters, ObjClock, objIssuerMark("x"), objPipelineMark("v", "p"),
		ObjLeaseRole("v", "r"), "leaseterms/x", "lease/x", "leasemark/x",
		ObjRotation("v", "p"), "rotated/x", ObjRotations,
		ObjKeyRotation("root"), ObjKeyHoldersNext, "signers/x", ObjLevel, ObjRecovered, "givenup/x", ObjBackup,
		ObjMembership,
		objOrigin(ObjUser("x")), ObjAccess, prefixAuthors + "x", "consumercall/x",
		ObjDelegation("v"), "share/x", prefixRequester + "x",
		"metadata/", "dates/", "age/", "maxage/", "activity/",
	} {
		o := newLike(kindOf(name).object)
		n := 7
		fill(reflect.ValueOf(o), "", &n)
		add("object/"+name, encodeObject(o), o, func(b []byte) (any, error) { return decodeObject(name, b) })
	}
	add("scope/claim", []byte(ClaimScope(Claim{Name: "Name", Value: "Value"})), nil, nil)
	leaf := *filled(&AuditRecord{})
	leaf.PartNumber = 0 // not stored
	add("leaf/parts", leaf.LeafBytes(), leaf, func(b []byte) (any, error) { return ParseLeaf(b) })
	leaf.Parts = nil
	add("leaf", leaf.LeafBytes(), leaf, func(b []byte) (any, error) { return ParseLeaf(b) })
	add("position", Position{1, 2, 3}.encode(), nil, nil)
	m := snapshot.Manifest{Cluster: [16]byte{1}, Index: 5, Term: 2, Files: []snapshot.File{
		{Name: "000004.sst", Size: 3, Sum: bytes.Repeat([]byte{4}, 32)},
	}}
	add("snapshot/lead", snapshot.EncodeHeader(&m, 6, 3), m, func(b []byte) (any, error) {
		m, _, _, err := snapshot.ReadHeader(bytes.NewReader(b))
		return m, err
	})
	meta := &snapshot.Meta{
		ID: "2-5-1", Version: 1, Index: 5, Term: 2, Configuration: []byte("c"), ConfigurationIndex: 4, Number: 1,
		RestoreID: 9, Database: "db-000001", Manifest: m,
	}
	add("snapshot/meta", snapshot.EncodeMeta(meta), meta, func(b []byte) (any, error) { return snapshot.DecodeMeta(b) })
	for _, r := range []MACed{
		*filled(&Cluster{}), *filled(&Member{}), *filled(&Vault{}), *filled(&User{}), *filled(&Workload{}),
		*filled(&RoleBinding{}), *filled(&Token{}), *filled(&SecretID{}), *filled(&Enrollment{}), *filled(&Policy{}),
		*filled(&JoinToken{}), *filled(&Certificate{}),
		*filled(&Pipeline{}), *filled(&PipelineUser{}), *filled(&EncryptedVariableRevocation{}),
		*filled(&Issuer{}), *filled(&ClaimBinding{}), *filled(&SSOProvider{}), *filled(&SSOAccount{}),
		*filled(&IDProvider{}), *filled(&IDAudiences{}),
		*filled(&LeaseRole{}), *filled(&Lease{}),
		*filled(&Rotation{}),
		*filled(&KeyHolderSet{}), *filled(&Membership{}), *filled(&Access{}), *filled(&Delegation{}), *filled(&Share{}),
	} {
		add("mac/"+strings.ReplaceAll(r.MACDomain(), "/", "-"), r.MACBody(), nil, nil)
	}
	for _, o := range []MACed{filled(&Link{}), filled(&Passkeys{}), filled(&Upstream{})} {
		kind := strings.Split(o.MACDomain(), "/")[2]
		add("object/"+kind, encodeObject(o), o, func(b []byte) (any, error) { return decodeObject(kind+"/x", b) })
		add("mac/"+kind, o.MACBody(), nil, nil)
	}
	add("checkpoint/note", filled(&Checkpoint{}).NoteText(), nil, nil)
	return names, forms, back, values
}

// Every build must be able to read the data that any tagged release stored. So once a line of the
// golden file has been released, it must never change. A new format gets a new format number and
// its own line. The -update flag only adds lines.
func TestFormatsAreGolden(t *testing.T) {
	const path = "testdata/format2.golden"
	names, forms, back, values := goldens()
	if *update {
		out, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			if !bytes.Contains(append([]byte("\n"), out...), []byte("\n"+name+" ")) {
				out = fmt.Appendf(out, "%s %x\n", name, forms[name])
			}
		}
		if err := os.WriteFile(path, out, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 1<<20)
	seen := 0
	for lines.Scan() {
		name, digits, _ := strings.Cut(lines.Text(), " ")
		want, err := hex.DecodeString(digits)
		if err != nil {
			t.Fatal(err)
		}
		seen++
		form, known := forms[name]
		if !known {
			t.Errorf("%s is no longer written", name)
			continue
		}
		if !bytes.Equal(form, want) {
			t.Errorf("%s is written as\n%x, not as\n%x", name, form, want)
		}
		if back[name] == nil {
			continue
		}
		got, err := back[name](want)
		if err != nil || !reflect.DeepEqual(got, values[name]) {
			t.Errorf("%s is read as\n%+v, not as\n%+v (%v)", name, got, values[name], err)
		}
	}
	if seen != len(names) {
		t.Errorf("%d formats have a line, %d are written", seen, len(names))
	}
}

// The MAC must cover every field, except those that Apply sets.
func TestMACCoversWhatGrants(t *testing.T) {
	assigned := map[string]string{
		"Cluster": "Created Sealed MAC Deal PendingDeal RetiredBelow Changed",
		"Member":  "PeerAddr ClientAddr Joined ClientCert MAC Level Changed",
		"Vault":   "Generation Created MAC Changed", "User": "Created MAC Changed", "Workload": "Created MAC Changed",
		"RoleBinding": "Created MAC Changed", "Token": "MAC Changed",
		"SecretID":   "MAC UsedRequest UsedClient UsedToken Used Revocations Changed Logins Replaced",
		"Enrollment": "MAC Used Changed", "Policy": "Created MAC Changed", "JoinToken": "Used MAC Changed",
		"Certificate": "MAC Revocations Changed",
		"Pipeline":    "Created MAC Changed", "PipelineUser": "MAC Changed",
		"EncryptedVariableRevocation": "Created MAC Changed",
		"Issuer":                      "Created MAC Epoch Changed", "ClaimBinding": "Created MAC Epoch Changed",
		"SSOProvider": "MAC Changed", "SSOAccount": "Created MAC Changed",
		"IDProvider": "MAC Changed", "IDAudiences": "MAC Changed",
		"LeaseRole": "MAC Created Changed",
		"Lease":     "MAC State Created Deadline Confirmed Drops Tries NextTry LastError Changed",
		"Upstream":  "MAC Changed", "KeyHolderSet": "Confirmed Proposed MAC Changed",
		"Access": "MAC Enrolled KeyHolders Changed",
		"Sink":   "MAC Changed", "Retention": "MAC Changed", "SinkChange": "MAC Confirmation Changed",
		"SinkConfirm": "MAC", "Delegation": "MAC Changed", "Share": "Created MAC",
		"Rotation": "MAC Paused Requested NextRun Number Attempt Tries RetryAt Failure FailedAt OneValue DryRunFailure DryRunAt Created Changed Reset",
	}
	domains := map[string]bool{}
	for _, r := range []MACed{
		Cluster{}, Member{}, Vault{}, User{}, Workload{}, RoleBinding{}, Token{}, SecretID{}, Enrollment{}, Policy{},
		JoinToken{}, Certificate{},
		Pipeline{}, PipelineUser{}, EncryptedVariableRevocation{},
		LeaseRole{}, Lease{}, Upstream{},
		Issuer{}, ClaimBinding{}, SSOProvider{}, SSOAccount{}, IDProvider{}, IDAudiences{},
		Rotation{},
		KeyHolderSet{}, Access{}, Delegation{}, Share{},
		Sink{}, Retention{}, SinkChange{}, SinkConfirm{},
	} {
		if domains[r.MACDomain()] {
			t.Errorf("%T shares its domain", r)
		}
		domains[r.MACDomain()] = true
		kind := reflect.TypeOf(r)
		for i := range kind.NumField() {
			changed := reflect.New(kind).Elem()
			n := 40
			fill(changed.Field(i), "x", &n)
			covered := !bytes.Equal(changed.Interface().(MACed).MACBody(), r.MACBody())
			free := strings.Contains(" "+assigned[kind.Name()]+" ", " "+kind.Field(i).Name+" ")
			if covered == free {
				t.Errorf("%s.%s: covered by the MAC is %t", kind.Name(), kind.Field(i).Name, covered)
			}
		}
	}
	// Moving a byte from one field to the next must change the bytes that the MAC covers.
	if bytes.Equal((RoleBinding{Role: "ab", Principal: "c"}).MACBody(),
		(RoleBinding{Role: "a", Principal: "bc"}).MACBody()) {
		t.Error("two role bindings share one body")
	}
	if bytes.Equal((Enrollment{Roles: []string{"a", "b"}}).MACBody(), (Enrollment{Roles: []string{"ab"}}).MACBody()) {
		t.Error("two enrollments share one body")
	}
}
