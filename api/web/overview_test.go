package web

var overviewRoutes = map[string][]routeCase{
	"GET /{$}": {{scopeSelf, ""}},
}

var overviewPages = []pageCase{}

// overviewFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var overviewFields = pasteRules{}
