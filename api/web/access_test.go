package web

var accessRoutes = map[string][]routeCase{}

var accessPages = []pageCase{}

// accessFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var accessFields = pasteRules{}
