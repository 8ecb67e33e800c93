package fsm

// checkDeals checks that the deals named by the cluster are there, and no later ones.
func (v *verifier) checkDeals() {
	cluster := find[Cluster](v, ObjCluster)
	if cluster == nil {
		if len(v.objects) != 0 {
			v.reportf("there is state before Genesis")
		}
		return
	}
	for _, number := range []uint64{cluster.Deal, cluster.PendingDeal} {
		if number != 0 && find[Deal](v, objDeal(number)) == nil {
			v.reportf("deal %d is missing", number)
		}
	}
	for _, o := range v.objects {
		if d, ok := o.(*Deal); ok && d.Number > cluster.Deal && d.Number != cluster.PendingDeal && cluster.Deal != 0 {
			v.reportf("deal %d is neither in force nor proposed", d.Number)
		}
	}
}
