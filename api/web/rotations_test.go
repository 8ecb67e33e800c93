package web

var rotationsRoutes = map[string][]routeCase{}

var rotationsPages = []pageCase{}

// rotationsFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var rotationsFields = pasteRules{}
