package values

import (
	"context"
	"errors"
	"maps"
	"time"
)

// ErrClosed means that a source is closed and reports no more changes.
var ErrClosed = errors.New("changes of the values are not followed any more")

// confirmTimeout applies after the cluster has denied a watch. A fetch then checks whether the job
// may still read its values, and the values stay in use for at most this long while it runs.
const confirmTimeout = 5 * time.Second

// Follow fetches the values whenever they may have changed and sends them on the returned channel,
// until ctx is done. A slow receiver gets only the newest values. If `due` is true, the first fetch
// happens immediately. Failed fetches are retried, and each distinct error is passed to the `note`
// function once.
//
// After a denial (see IsDenial), Follow sends a Set whose Denied field holds the error. After a
// PartialError it sends that error's Set. After any other error it sends nothing, so the last Set
// stays in effect.
func Follow(ctx context.Context, src Source, due bool, note func(format string, args ...any)) <-chan *Set {
	f := &follower{src: src, note: note, news: make(chan *Set, 1)}
	go f.run(ctx, due)
	return f.news
}

// follower is the state of one call to Follow. One goroutine owns it.
type follower struct {
	src      Source
	note     func(format string, args ...any)
	news     chan *Set
	denied   bool   // whether the last Set had Denied
	reported string // text of the last error that was passed to note
}

func (f *follower) run(ctx context.Context, due bool) {
	defer close(f.news)
	pause, retried := retryFirst, time.Now()
	var watchErr error
	for {
		if !due {
			watchErr = f.src.Await(ctx)
		}
		err := watchErr
		// Fetch the values even if the watch was denied. The job may still be allowed to read them,
		// for example if its pipeline just no longer uses the watched secret.
		if err == nil || IsDenial(err) {
			wasDenied := f.denied
			fetchErr := f.fetch(ctx, err)
			if due = fetchErr != nil; due {
				err = fetchErr
			} else if wasDenied {
				pause = retryFirst
			}
		} else if needsPolling(err) {
			_ = f.fetch(ctx, nil) // poll after each backoff
		}
		if errors.Is(err, ErrClosed) || ctx.Err() != nil {
			return
		}
		if err == nil {
			if f.reported != "" {
				f.note("hizo: changes of the values are followed again")
			}
			f.reported = ""
			continue
		}
		if !f.denied {
			format := "hizo: changes of the values can't be followed (%v): the current values stay in use; retrying"
			if _, partial := errors.AsType[*PartialError](err); partial {
				format = "hizo: some values can't be updated (%v): the others are still updated; retrying"
			}
			f.report(format, err)
		}
		if time.Since(retried) > 2*pause {
			pause = retryFirst
		}
		// A watch that has just failed, or that would be denied, must wait for the backoff too.
		if watchErr = f.backOff(ctx, pause, watchErr == nil && !f.denied); ctx.Err() != nil {
			return
		}
		pause, retried = min(2*pause, retryMax), time.Now()
	}
}

// backOff waits before a retry. If `watch` is true, it returns early when the values change, or
// when the cluster denies a watch. It returns that denial, or nil.
func (f *follower) backOff(ctx context.Context, pause time.Duration, watch bool) error {
	ctx, cancel := context.WithTimeout(ctx, pause)
	defer cancel()
	if watch {
		if err := f.src.Await(ctx); err == nil || IsDenial(err) {
			return err
		}
	}
	<-ctx.Done()
	return nil
}

// fetch fetches the values and sends the result on f.news. watchDenial is the error of a watch that
// the cluster denied, or nil. After such a denial, the fetch must succeed within confirmTimeout, or
// the values are treated as denied too.
func (f *follower) fetch(ctx context.Context, watchDenial error) error {
	var set *Set
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		set, err = f.src.Fetch(ctx)
	}()
	if watchDenial != nil {
		select {
		case <-done:
		case <-time.After(confirmTimeout):
			f.deny(watchDenial)
		}
	}
	<-done
	partial, isPartial := errors.AsType[*PartialError](err)
	if isPartial {
		set = partial.Set
	}
	switch {
	case err == nil || isPartial:
		f.denied = false
		Replace(f.news, set)
	case IsDenial(err):
		f.deny(err)
	case watchDenial != nil:
		f.deny(watchDenial)
	}
	return err
}

func (f *follower) deny(why error) {
	if !f.denied {
		f.reported = ""
	}
	f.denied = true
	Replace(f.news, &Set{Denied: why})
	f.report("hizo: the values were denied (%v): they are no longer served, and their files are removed; retrying", why)
}

// report passes err to f.note. It skips an error whose text is the same as that of the previous
// one.
func (f *follower) report(format string, err error) {
	if text := err.Error(); text != f.reported {
		f.note(format, err)
		f.reported = text
	}
}

// Acknowledger tells the cluster which secret versions are in use. It retries the newest report
// until the report succeeds.
type Acknowledger struct {
	src      Source
	news     chan map[string]uint32
	reported map[string]uint32
}

// NewAcknowledger starts an Acknowledger that runs until ctx is done. The `reported` argument holds
// the secret versions that the cluster already knows to be in use.
func NewAcknowledger(
	ctx context.Context, src Source, reported map[string]uint32, note func(format string, args ...any),
) *Acknowledger {
	a := &Acknowledger{src: src, news: make(chan map[string]uint32, 1), reported: reported}
	go a.run(ctx, note)
	return a
}

// Uses reports the versions now in use, without waiting for the cluster. It must not be called
// concurrently.
func (a *Acknowledger) Uses(versions map[string]uint32) {
	Replace(a.news, versions)
}

func (a *Acknowledger) run(ctx context.Context, note func(format string, args ...any)) {
	var next map[string]uint32
	var retry Backoff
	told := false
	for {
		select {
		case <-ctx.Done():
			return
		case next = <-a.news:
			retry.Reset()
		case <-retry.Due:
		}
		if maps.Equal(next, a.reported) {
			continue
		}
		if err := a.src.Uses(ctx, next); err != nil {
			if !told && ctx.Err() == nil {
				note("hizo: cannot report the versions in use to the cluster (%v): retrying; rotations wait until their deadline", err)
				told = true
			}
			retry.Failed()
			continue
		}
		a.reported, told = next, false
	}
}
