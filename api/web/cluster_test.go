package web

var clusterRoutes = map[string][]routeCase{}

var clusterPages = []pageCase{}

// clusterFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var clusterFields = pasteRules{}
