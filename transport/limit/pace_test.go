package limit

import (
	"testing"
	"testing/synctest"
)

func TestNoJobIsAdmittedDuringABacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &Pacer{passing: make(chan struct{}, 1)}
		p.passing <- struct{}{}
		for range backlogPerCPU + 1 {
			go p.Wait()
		}
		synctest.Wait()
		admitted := make(chan struct{}, 1)
		p.AfterBacklog(func() { admitted <- struct{}{} })
		if synctest.Wait(); len(admitted) != 0 {
			t.Error("a job was admitted before those that have begun")
		}
		<-p.passing
		<-admitted
	})
}
