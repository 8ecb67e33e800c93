package client

import (
	"github.com/hizo/hizo/api/hizov1"
)

// tokenOptional reports whether a method works both with and without a token. Status returns more
// detail if a token is sent.
func tokenOptional(method string) bool { return method == hizov1.ClusterService_Status_FullMethodName }

// isMutation reports whether a method changes state, so that an unknown outcome matters.
func isMutation(method string) bool { return !hizov1.Repeatable(method) }

// sentOnce reports whether a method must never be retried. This is true only for the Init RPC: once
// the cluster is initialized, a retry returns an error instead of the original response.
func sentOnce(method string) bool { return method == hizov1.ClusterService_Init_FullMethodName }

// allowsFollower reports whether any node can serve a method, not only the leader.
func allowsFollower(method string) bool { return method == hizov1.WatchService_Watch_FullMethodName }

// isLongRunning reports whether a method may run for minutes or hours. For these methods, the
// search for the leader is limited by Config.Timeout rather than by the caller's long deadline.
func isLongRunning(method string) bool {
	return method == hizov1.BackupService_CreateBackup_FullMethodName ||
		method == hizov1.BackupService_ListBackups_FullMethodName
}
