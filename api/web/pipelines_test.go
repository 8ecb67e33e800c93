package web

var pipelinesRoutes = map[string][]routeCase{}

var pipelinesPages = []pageCase{}

// pipelinesFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var pipelinesFields = pasteRules{}
