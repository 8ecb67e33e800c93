# `make lint` runs golangci-lint, at the version that the Makefile pins.
version: "2"

run:
  build-tags: [netgo, pebblegozstd, grpcnotrace] # as in the Makefile, so that compiled packages are shared

linters:
  default: none
  enable: [govet, ineffassign, staticcheck, unused]
  settings:
    staticcheck:
      # The defaults of staticcheck, plus ST1000: every package has a package comment.
      checks: [all, -QF*, -SA9003, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -ST1023]

formatters:
  enable: [gofmt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
