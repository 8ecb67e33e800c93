// The training pipeline can have this one secret injected into its runs, but cannot reveal it.
permit (
  principal == Hizo::Workload::"ml/train",
  action == Hizo::Action::"inject",
  resource == Hizo::Secret::"ml/iris/source"
);
