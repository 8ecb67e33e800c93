package rotations

import (
	"fmt"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// getRotation returns the rotation of a secret.
func getRotation(r *frame.Request, of name.Resource) (*hizov1.Rotation, error) {
	return hizov1.NewRotationServiceClient(r.Conn).Get(r.Ctx, &hizov1.GetRotationRequest{Vault: of.Vault, Path: of.Path})
}

// loadRotation returns the page of a dialog that changes the rotation in the parameter "name".
func loadRotation(r *frame.Request, title string, commands func(secret string) []string) (frame.Page, error) {
	of, err := name.ParseResource(r.Get("name"))
	if err != nil {
		return frame.Page{}, err
	}
	found, err := getRotation(r, of)
	if err == nil && !mayChange(r.Viewer, of.Vault) {
		err = errNotEngineer
	}
	return frame.Page{
		Title: title, Subtitle: of.String(), Commands: commands(of.String()), Data: rotation{found, r.Viewer},
	}, err
}

func loadRotate(r *frame.Request) (frame.Page, error) {
	return loadRotation(r, "Rotate now", func(secret string) []string {
		return []string{
			frame.Command("hizo rotation run", secret, "--wait"), frame.Command("hizo rotation run", secret, "--now"),
		}
	})
}

func loadRemove(r *frame.Request) (frame.Page, error) {
	return loadRotation(r, "Remove rotation", func(secret string) []string {
		return []string{frame.Command("hizo rotation delete", secret)}
	})
}

func run(r *frame.Request, of name.Resource) (frame.Outcome, error) {
	before, _ := getRotation(r, of) // the call below reports the error, and audits a denial as an attempted rotation
	rotations := hizov1.NewRotationServiceClient(r.Conn)
	start := rotations.Run
	if r.Get("reset") != "" {
		start = rotations.Reset
	}
	req := &hizov1.RunRotationRequest{Vault: of.Vault, Path: of.Path, Now: r.Get("grace") == "none"}
	started, err := start(r.Ctx, req)
	format := "Rotation %d of %s has started."
	switch joined := started.GetAttempt() == before.GetAttempts(); {
	case req.Now:
		format = "Rotation %d of %s runs without a grace period."
	case joined && before.GetFailure() != "":
		format = "Rotation %d of %s is being retried."
	case joined:
		format = "Rotation %d of %s is already in progress. No new rotation has started."
	}
	return frame.Outcome{Message: fmt.Sprintf(format, started.GetAttempt(), of)}, err
}

func pause(r *frame.Request, of name.Resource) (frame.Outcome, error) {
	_, err := hizov1.NewRotationServiceClient(r.Conn).Pause(r.Ctx,
		&hizov1.RotationRequest{Vault: of.Vault, Path: of.Path})
	message := fmt.Sprintf("The schedule of %s is paused. A rotation in progress continues.", of)
	return frame.Outcome{Message: message}, err
}

func resume(r *frame.Request, of name.Resource) (frame.Outcome, error) {
	_, err := hizov1.NewRotationServiceClient(r.Conn).Resume(r.Ctx,
		&hizov1.RotationRequest{Vault: of.Vault, Path: of.Path})
	return frame.Outcome{Message: fmt.Sprintf("The schedule of %s is resumed.", of)}, err
}

func remove(r *frame.Request, of name.Resource) (frame.Outcome, error) {
	_, err := hizov1.NewRotationServiceClient(r.Conn).Delete(r.Ctx,
		&hizov1.DeleteRotationRequest{Vault: of.Vault, Path: of.Path, Force: r.Get("force") != ""})
	return frame.Outcome{Message: fmt.Sprintf("The rotation of %s is removed.", of)}, err
}
