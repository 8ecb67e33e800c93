package web

var auditRoutes = map[string][]routeCase{}

var auditPages = []pageCase{}

// auditFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var auditFields = pasteRules{}
