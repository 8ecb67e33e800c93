# Name this file in .gitlab-ci.yml:  include: deploy/release/gitlab.yml
release:
  stage: deploy
  image: golang:1.26-bookworm
  rules:
    - if: $CI_COMMIT_TAG =~ /^v[0-9]/
  script:
    - .ci/release
    - |
      for file in build/dist/*; do
        curl -fsS --header "JOB-TOKEN: $CI_JOB_TOKEN" --upload-file "$file" "$CI_API_V4_URL/projects/$CI_PROJECT_ID/packages/generic/hizo/$CI_COMMIT_TAG/"
      done
