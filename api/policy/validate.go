package policy

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"github.com/cedar-policy/cedar-go"
	"github.com/cedar-policy/cedar-go/types"
	"github.com/cedar-policy/cedar-go/x/exp/ast"
	"github.com/cedar-policy/cedar-go/x/exp/schema"
	"github.com/cedar-policy/cedar-go/x/exp/schema/validate"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// TextError lists what is wrong with the text of a policy.
type TextError struct {
	Policy   string
	Problems []Problem // never empty
}

// Problem is one error in a policy's text.
type Problem struct {
	Line    int // 1-based line number
	Column  int // 1-based column, in characters
	Message string
}

// maxProblems is how many problems a TextError lists at most.
const maxProblems = 10

func (e *TextError) Error() string {
	lines := make([]string, 0, len(e.Problems))
	for _, p := range e.Problems {
		lines = append(lines, fmt.Sprintf("policy %s, line %d, column %d: %s", e.Policy, p.Line, p.Column, p.Message))
	}
	return strings.Join(lines, "\n")
}

var schemaValidator = sync.OnceValue(func() *validate.Validator {
	text, err := shippedFiles.ReadFile("shipped/schema.cedarschema")
	if err != nil {
		panic(fmt.Sprintf("policy: embedded schema: %v", err))
	}
	var s schema.Schema
	if err := s.UnmarshalCedar(text); err != nil {
		panic(fmt.Sprintf("policy: embedded schema: %v", err))
	}
	resolved, err := s.Resolve()
	if err != nil {
		panic(fmt.Sprintf("policy: embedded schema: %v", err))
	}
	return validate.New(resolved)
})

// Validate checks a custom policy before it is stored. The text must parse, fit the schema, and
// name only actions to which custom policies apply. The error is a *TextError, or the error of
// name.Policy.
func Validate(policy, text string) error {
	if _, err := name.Policy(policy); err != nil {
		return err
	}
	list, err := parse(policy, text)
	if err != nil {
		return err
	}
	if len(list) == 0 {
		return textError(policy, Problem{Line: 1, Column: 1, Message: "has no permit or forbid"})
	}
	var problems []Problem
	for i, p := range list {
		end := len(text)
		if i+1 < len(list) {
			end = list[i+1].Position().Offset
		}
		problems = append(problems, validateStatement(locator{text: text, from: p.Position().Offset, to: end}, p)...)
	}
	if len(problems) == 0 {
		return nil
	}
	slices.SortStableFunc(problems, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.Line, b.Line), cmp.Compare(a.Column, b.Column))
	})
	problems = slices.Compact(problems)
	return textError(policy, problems[:min(len(problems), maxProblems)]...)
}

func textError(policy string, problems ...Problem) error {
	return &TextError{Policy: policy, Problems: problems}
}

// validating lets one statement be validated at a time, which bounds the validator's memory.
var validating sync.Mutex

// checkComplexity returns why a statement is too complex to validate, or "".
func checkComplexity(tree *ast.Policy) (why string) {
	for _, c := range tree.Conditions {
		if depth(c.Body) > maxConditionDepth {
			return "is nested too deeply: combine simple comparisons with && and ||"
		}
		ast.Inspect(ast.NewNode(c.Body), func(n ast.IsNode) bool {
			if _, ok := n.(ast.NodeTypeRecord); ok {
				why = "cannot use a record literal: compare the attributes one by one"
			}
			return why == ""
		})
	}
	return why
}

func validateStatement(at locator, p *cedar.Policy) []Problem {
	tree := (*ast.Policy)(p.AST())
	if why := checkComplexity(tree); why != "" {
		return []Problem{at.problem(why)}
	}
	validating.Lock()
	defer validating.Unlock()
	var problems []Problem
	if err := schemaValidator().Policy("", tree); err != nil {
		for message := range strings.SplitSeq(err.Error(), "\n") {
			problems = append(problems, at.problem(addSuggestion(message)))
		}
		// If the policy uses an unknown name, the validator also reports that no action applies.
		// Drop that second message, because it is only a consequence of the first.
		if slices.ContainsFunc(problems, func(p Problem) bool {
			return strings.HasPrefix(p.Message, "unrecognized ")
		}) {
			problems = slices.DeleteFunc(problems, func(p Problem) bool { return p.Message == addSuggestion(noAction) })
		}
	}
	for uid := range entities(tree) {
		if message := checkEntity(uid); message != "" {
			problems = append(problems, at.problem(message))
		}
	}
	named := namedActions(tree)
	for uid := range entities(tree) { // actions in conditions
		if a := Action(uid.ID); uid.Type == typeAction && IsAction(a) && !a.IsCustomizable() {
			named = append(slices.Clip(named), uid)
		}
	}
	for _, uid := range named {
		action := Action(uid.ID)
		switch {
		case uid.Type != typeAction || !IsAction(action):
			// Schema validation has already reported the unknown action.
		case !action.IsCustomizable():
			problems = append(problems, at.problem(fmt.Sprintf("`%s` is decided by the shipped policies alone: use `hizo role grant` or `hizo role revoke`, with --vault for one team", uid)))
		case p.Effect() == cedar.Permit && !slices.Contains(grantableActions(), action):
			problems = append(problems, at.problem(
				fmt.Sprintf("`%s` cannot be permitted by a policy: it comes with %s", uid, sourceOf(action))))
		}
	}
	forRuns := func(uid types.EntityUID) bool {
		return slices.Contains([]Action{Inject, Lease, Consume, Connect}, Action(uid.ID))
	}
	if p.Effect() == cedar.Permit && onlyUsers(tree.Principal) && slices.ContainsFunc(named, forRuns) {
		problems = append(problems,
			at.problem("no policy permits a user to inject, lease or consume, or to connect: use hizo pipeline allow"))
	}
	return problems
}

// sourceOf returns help text for an action that custom policies cannot permit. The text says how a
// principal gets that permission instead, and which command to run.
func sourceOf(action Action) string {
	switch action {
	case Put:
		return "the role SecurityEngineer or Writer: use `hizo role grant Writer NAME --vault VAULT`"
	case Open:
		return "a pipeline: use `hizo pipeline allow`"
	}
	return "the role SecurityEngineer: use `hizo role grant SecurityEngineer NAME --vault VAULT`"
}

// onlyUsers reports whether a principal scope matches only users.
func onlyUsers(scope ast.IsScopeNode) bool {
	switch s := scope.(type) {
	case ast.ScopeTypeEq:
		return s.Entity.Type == typeUser
	case ast.ScopeTypeIn:
		return s.Entity.Type == typeUser || s.Entity.Type == typeRole && s.Entity.ID != Writer
	case ast.ScopeTypeIs:
		return s.Type == typeUser
	case ast.ScopeTypeIsIn:
		return s.Type == typeUser
	}
	return false
}

// noAction is the message that the Cedar validator reports if no action fits a statement's scope.
const noAction = "unable to find an applicable action given the policy scope constraints"

var unknownType = lazyregexp.New("^unrecognized entity type `([A-Za-z]+)`$")

// addSuggestion appends a suggested fix to a validator message.
func addSuggestion(message string) string {
	if message == noAction {
		return "no action fits such a principal and resource: inject is on a Secret, reveal for a User on a Secret, list is on a Vault, lease is on a LeaseRole, connect is on an Upstream"
	}
	return unknownType().ReplaceAllString(message, "$0: write Hizo::$1 if you mean ours")
}

// entities returns the entities that a statement names, including duplicates.
func entities(tree *ast.Policy) func(yield func(types.EntityUID) bool) {
	return func(yield func(types.EntityUID) bool) {
		more := true
		visit := func(uid types.EntityUID) {
			if more {
				more = yield(uid)
			}
		}
		scope := func(n ast.IsScopeNode) {
			switch n := n.(type) {
			case ast.ScopeTypeEq:
				visit(n.Entity)
			case ast.ScopeTypeIn:
				visit(n.Entity)
			case ast.ScopeTypeIsIn:
				visit(n.Entity)
			}
		}
		scope(tree.Principal)
		scope(tree.Resource)
		for _, c := range tree.Conditions {
			ast.Inspect(ast.NewNode(c.Body), func(n ast.IsNode) bool {
				if value, ok := n.(ast.NodeValue); ok {
					if uid, ok := value.Value.(types.EntityUID); ok {
						visit(uid)
					}
				}
				return true
			})
		}
	}
}

// checkEntity returns an error message if the entity's name is invalid. Without this check, a
// policy that uses an invalid name would be accepted but would never match.
func checkEntity(uid types.EntityUID) string {
	var err error
	id := string(uid.ID)
	switch uid.Type {
	case typeUser:
		_, err = name.User(id)
	case typeWorkload:
		_, err = name.Workload(id)
	case typeNode:
		_, err = name.Node(id)
	case typeVault:
		_, err = name.Vault(id)
	case typeSecret:
		_, err = name.ParseResource(id)
	case typePipeline:
		_, err = name.ParsePipeline(id)
	case typeUpstream:
		_, err = name.ParseUpstream(id)
	case typeLease:
		_, err = name.ParseLeaseRole(id)
	case typeRole:
		if !IsRole(id) {
			err = fmt.Errorf("unknown role; the roles are %s", strings.Join(Roles(), ", "))
		}
	}
	if err == nil {
		return ""
	}
	return fmt.Sprintf("`%s`: %v", uid, err)
}

// parse parses the statements of a custom policy, and enforces the limits on its size and nesting.
func parse(policy, text string) (cedar.PolicyList, error) {
	whole := locator{text: text, to: len(text)}
	switch {
	case len(text) > MaxText:
		return nil, textError(policy, Problem{
			Line: 1, Column: 1, Message: fmt.Sprintf("has %d bytes, at most %d are allowed: split it",
				len(text), MaxText),
		})
	case !utf8.ValidString(text):
		return nil, textError(policy, Problem{Line: 1, Column: 1, Message: "is not valid UTF-8"})
	}
	// Reject control characters here. Terminals would interpret them when the policy is shown, and
	// cedar-go would not report their position.
	if i := strings.IndexFunc(text, func(r rune) bool {
		return unicode.IsControl(r) && !strings.ContainsRune("\n\r\t", r)
	}); i >= 0 {
		return nil, textError(policy, whole.problemAt(i, "has a control character"))
	}
	code := blankLiterals(text)
	if offset, ok := tooDeep(code); ok {
		return nil, textError(policy, whole.problemAt(offset,
			fmt.Sprintf("nests brackets, unary operators or ifs more than %d deep", maxNesting)))
	}
	if at := chainedHas().FindStringIndex(code); at != nil {
		return nil, textError(policy, whole.problemAt(at[1]-1,
			"has takes one attribute: instead of `x has a.b`, write `x has a && x.a has b`"))
	}
	list, err := cedar.NewPolicyListFromBytes(policy, []byte(text))
	if err != nil {
		return nil, textError(policy, whole.syntax(err))
	}
	if len(list) > MaxStatements {
		return nil, textError(policy, whole.problemAt(list[MaxStatements].Position().Offset,
			fmt.Sprintf("has %d statements, at most %d are allowed: split it", len(list), MaxStatements)))
	}
	for _, p := range list {
		if hasDeepOperand((*ast.Policy)(p.AST())) {
			return nil, textError(policy, whole.problemAt(p.Position().Offset,
				"an operand of `is … in` or getTag is nested too deeply: combine simple comparisons with && and ||"))
		}
	}
	return list, nil
}

var (
	// chainedHas matches the shorthand `x has a.b`, which Hizo's policies do not support.
	chainedHas = lazyregexp.New(`(^|[^A-Za-z_])has\s+\w+\s*\.`)
	// stringOrComment matches the strings and comments that cedar-go's scanner accepts.
	stringOrComment = lazyregexp.New(`(?s)"(?:\\.|[^"\\])*"|//[^\n]*|/\*.*?\*/`)
)

// blankLiterals replaces each byte of the strings and comments in a text with a space.
func blankLiterals(text string) string {
	return stringOrComment().ReplaceAllStringFunc(text, func(s string) string { return strings.Repeat(" ", len(s)) })
}

// maxOperandDepth is the deepest nesting that is allowed within `is … in` and getTag.
const maxOperandDepth = 5

func hasDeepOperand(tree *ast.Policy) (found bool) {
	for _, c := range tree.Conditions {
		ast.Inspect(ast.NewNode(c.Body), func(n ast.IsNode) bool {
			switch n.(type) {
			case ast.NodeTypeIsIn, ast.NodeTypeGetTag:
				found = found || depth(n) > maxOperandDepth
				return false
			}
			return true
		})
	}
	return found
}

// tooDeep reports whether a text is nested too deeply for the recursive parser, and at which
// offset. Brackets, consecutive unary operators and chained if expressions ("if a then b else if
// …") all add to the depth. tooDeep may overestimate the depth when operators follow an `if`, but
// it never underestimates it. The text must be a result of blankLiterals.
func tooDeep(text string) (int, bool) {
	var (
		outer []level // the open brackets, innermost last
		here  level
		unary int // number of unary operators just before the current token
	)
	for i := 0; i < len(text); i++ {
		c := text[i]
		switch {
		case c == ' ' || c == '\t' || c == '\n' || c == '\r':
			continue
		case c == '!' && strings.HasPrefix(text[i:], "!="):
			i++
			unary = 0
		case c == '!' || c == '-':
			unary++
		case c == '(' || c == '[' || c == '{':
			outer = append(outer, here)
			here, unary = level{base: here.base + here.ifs + unary + 1}, 0
		case c == ')' || c == ']' || c == '}':
			if n := len(outer); n > 0 {
				here, outer = outer[n-1], outer[:n-1]
			}
			unary = 0
		case c == ',' || c == ';':
			here.ifs, unary = 0, 0
		case letter(c):
			start := i
			for i+1 < len(text) && (letter(text[i+1]) || '0' <= text[i+1] && text[i+1] <= '9') {
				i++
			}
			if text[start:i+1] == "if" {
				here.ifs++
			}
			unary = 0
		default:
			unary = 0
		}
		if here.base+here.ifs+unary > maxNesting {
			return i, true
		}
	}
	return 0, false
}

// level describes an open bracket: its nesting depth, and the number of `if` keywords seen inside
// it.
type level struct{ base, ifs int }

func letter(c byte) bool { return c == '_' || 'a' <= c|0x20 && c|0x20 <= 'z' }

// locator turns messages into Problems with a position in the policy text.
type locator struct {
	text     string
	from, to int // byte range of the statement in the policy text
}

var (
	position = lazyregexp.New(` at (?:<input>:)?(\d+):(\d+)|^<input>:(\d+):(\d+): `)
	wanted   = lazyregexp.New(`exact got (.*) want (.*)$`)
	quoted   = lazyregexp.New("`([^`]+)`")
)

// syntax converts a parser error to a Problem, taking the position from the error's text.
func (p locator) syntax(err error) Problem {
	problem := Problem{Line: 1, Column: 1, Message: strings.TrimPrefix(err.Error(), "parser error: ")}
	if at := position().FindStringSubmatch(problem.Message); at != nil {
		line, _ := strconv.Atoi(at[1] + at[3])
		column, _ := strconv.Atoi(at[2] + at[4])
		problem.Line, problem.Column = max(line, 1), max(column, 1)
		problem.Message = strings.Replace(problem.Message, at[0], "", 1)
	}
	if got := wanted().FindStringSubmatch(problem.Message); got != nil {
		problem.Message = fmt.Sprintf("expected %q, got %q", got[2], got[1])
		if got[1] == "" {
			problem.Message = fmt.Sprintf("expected %q, got the end of the text", got[2])
		}
	}
	return problem
}

// problem converts a validator message to a Problem with a position. The validator reports no
// positions, so this method searches the statement for the text that the message quotes. If that
// fails, it uses the start of the statement.
func (p locator) problem(message string) Problem {
	for _, match := range quoted().FindAllStringSubmatch(message, -1) {
		if i := strings.Index(p.text[p.from:p.to], match[1]); i >= 0 {
			return p.problemAt(p.from+i, message)
		}
	}
	return p.problemAt(p.from, message)
}

func (p locator) problemAt(offset int, message string) Problem {
	before := p.text[:min(offset, len(p.text))]
	lineStart := strings.LastIndexByte(before, '\n') + 1
	return Problem{
		Line:    strings.Count(before, "\n") + 1,
		Column:  utf8.RuneCountInString(before[lineStart:]) + 1,
		Message: message,
	}
}
