package proxy

import (
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// NotAllowedError means that no rule of the option "allow" matches a request.
type NotAllowedError struct {
	// Request is "METHOD PATH", with the method truncated to 10 bytes and the path to 200. The path
	// is URL-escaped. It includes neither the job's proxy password nor the query string.
	Request string
}

func notAllowed(method, escapedPath string) error {
	return &NotAllowedError{fmt.Sprintf("%.10s %.200s", method, escapedPath)}
}

// Error returns a message that names the rejected request, and the command that shows the
// upstream's rules.
func (e *NotAllowedError) Error() string {
	method, path, _ := strings.Cut(e.Request, " ")
	return fmt.Sprintf("the upstream does not allow %s %q: see its option allow with `hizo upstream show`", method, path)
}

// preset is a named list of rules for an upstream's "allow" option. It allows the ordinary requests
// of one kind of client. It omits requests that return or create credentials, and requests that
// administer the service. tools/connect/test_presets.py tests each preset with its client.
type preset struct {
	rules  []httpRule
	except *regexp.Regexp // decoded paths that the preset does not allow although a rule matches; may be nil
	check  string         // default of the option "check"
}

func (p preset) allows(method, escapedPath string) bool {
	path, err := url.PathUnescape(escapedPath)
	reading, ok := worstReading(path)
	return err == nil && ok && (p.except == nil || !p.except.MatchString(path) && !p.except.MatchString(reading)) &&
		slices.ContainsFunc(p.rules, func(r httpRule) bool { return r.allows(method, escapedPath) })
}

func presetNames() string { return strings.Join(slices.Sorted(maps.Keys(presets())), ", ") }

// expand parses rules that are separated by white space, each as METHOD PATH. As in a shell, braces
// list alternatives; they can't be nested.
func expand(text string) (rules []httpRule) {
	var alternatives func(string) []string
	alternatives = func(word string) (all []string) {
		before, rest, ok := strings.Cut(word, "{")
		if !ok {
			return []string{word}
		}
		list, after, _ := strings.Cut(rest, "}")
		for one := range strings.SplitSeq(list, ",") {
			all = append(all, alternatives(before+one+after)...)
		}
		return all
	}
	for pair := range slices.Chunk(strings.Fields(text), 2) {
		for _, method := range alternatives(pair[0]) {
			for _, path := range alternatives(pair[1]) {
				rules = append(rules, httpRule{method: method, path: path})
			}
		}
	}
	return rules
}

// presets returns the presets by name. Their GET rules also cover WebSockets, because a WebSocket
// handshake is a GET request.
var presets = sync.OnceValue(func() map[string]preset {
	return map[string]preset{
		// Source: the package anthropic 2.25.0. Managed agents are omitted, because their sessions
		// can use the credentials in the organization's vaults.
		"anthropic": {check: "/v1/models", rules: expand(`
			GET /v1/models/**
			{GET,POST,DELETE} /v1/{messages,files,skills}/**`)},

		// Sources: gitprotocol-http(5), the Git LFS API, and the object URLs of Gitea and GitLab. The
		// upstream's URL is the repository, or up to five levels above it.
		"git": {rules: expand(strings.ReplaceAll(`
			GET REPO/info/{refs,lfs/locks}
			POST REPO/git-{upload,receive}-pack
			POST REPO/info/lfs/{objects/batch,verify,objects/verify,objects/*/verify,locks,locks/verify,locks/*/unlock}
			{GET,PUT} REPO/{info/lfs,gitlab-lfs}/objects/**`,
			"REPO", "{,/*,/*/*,/*/*/*,/*/*/*/*,/*/*/*/*/*}"))},

		// Source: huggingface_hub 2.8.0. Spaces are read-only, because code that is pushed to a
		// Space can read the Space's secrets.
		//
		// Old repositories have no owner in their name. The rule for /api/models/OWNER/NAME would
		// therefore also match /api/models/NAME/xet-read-token, which returns an access token and
		// must be excluded.
		"huggingface": {check: "/api/whoami-v2", rules: expand(`
			GET {,/datasets,/spaces,/kernels}{/*,/*/*}/resolve/**
			GET /api/resolve-cache/**
			GET /api/{models,datasets,spaces,kernels}{,/*,/*/*}
			GET /api/{models,datasets,spaces,kernels}{/*,/*/*}/{revision,tree,commits,safetensors-metadata}/**
			GET /api/{models,datasets,spaces,kernels}/*/*/{refs,auth-check,discussions,discussions/*}
			GET /api/{whoami-v2,agent-harnesses,models-tags-by-type,datasets-tags-by-type,collections/**}
			POST /api/{models,datasets,spaces,kernels}{/*,/*/*}/paths-info/**
			POST /api/{repos/create,validate-yaml,complete_multipart}
			POST /api/{models,datasets}/*/*/{preupload,commit,branch,tag}/**
			POST {,/datasets}/*/*/info/lfs/objects/{batch,verify}`),
			except: regexp.MustCompile(`(?i)^/api(/[^/]+){2,3}/(xet-\w+-token|jwt)([^\w.-]|$)|` +
				`^/api(/[^/]+){2}/(settings|secrets|user-access-request|super-squash)([^\w.-]|$)`)},

		// Source: MLflow 3.18.2. The rules for experiments and registered models end in * instead
		// of **, because older servers have their permission endpoints one path level deeper.
		"mlflow": {check: "/api/2.0/mlflow/experiments/get?experiment_id=0", rules: expand(`
			GET /{health,version,api/3.0/mlflow/server-info,api/3.0/mlflow/scorers/*}
			* /api/2.0/mlflow/{experiments,runs,metrics,artifacts,registered-models,model-versions}/*
			* /api/2.0/{mlflow/logged-models,mlflow/traces,mlflow-artifacts}/**
			* /api/3.0/mlflow/{traces,datasets}/**
			POST /v1/traces`)},

		// Source: the package openai 3.76.1. The upstream's URL may or may not include /v1. Agents
		// are omitted for the same reason as in the "anthropic" preset. POST /realtime/sessions and
		// similar endpoints are omitted because they return API keys.
		"openai": {check: "/models", rules: expand(`
			GET {,/v1}/{models/**,realtime,realtime/translations}
			POST {,/v1}/{completions,embeddings,moderations,images/*,realtime/calls/**}
			POST {,/v1}/audio/{speech,transcriptions,translations}
			{GET,POST,DELETE} {,/v1}/{chat/completions,responses,conversations,assistants,threads,live/sessions}/**
			{GET,POST,DELETE} {,/v1}/{files,uploads,batches,vector_stores,containers,videos,skills,evals}/**
			{GET,POST} {,/v1}/fine_tuning/{jobs,alpha/graders}/**`)},

		// Sources: the simple repository API (PEP 503), PyPI's JSON API, and the file URLs of
		// pypiserver, devpi and Gitea. The upstream's URL ends before /simple. Uploads are omitted,
		// because a job that installs packages should not be able to replace them.
		"pypi": {check: "/simple/", rules: expand(`
			GET /{simple,packages,files}/**
			GET /pypi/{*,*/*}/json
			GET {,/*/*}/{+simple,+f,+e}/**`)},
	}
})
