package web

// routes adds all screens and their actions.
func (h *handler) routes() {
	h.doorRoutes()
	h.secretRoutes()
	h.pipelineRoutes()
	h.ssoRoutes()
	h.sessionRoutes()
	h.linkRoutes()
	h.accountRoutes()
	h.nowRoutes()
	h.identityRoutes()
	h.logRoutes()
	h.clusterRoutes()
}
