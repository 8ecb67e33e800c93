package web

var secretsRoutes = map[string][]routeCase{}

var secretsPages = []pageCase{}

// secretsFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var secretsFields = pasteRules{}
