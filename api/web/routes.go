package web

// routes adds all screens and their actions.
func (h *handler) routes() {
	h.doorRoutes()
	h.secretRoutes()
	h.pipelineRoutes()
	h.sessionRoutes()
	h.linkRoutes()
	h.accountRoutes()
	h.nowRoutes()
	h.identityRoutes()
	h.logRoutes()
	h.clusterRoutes()
}
