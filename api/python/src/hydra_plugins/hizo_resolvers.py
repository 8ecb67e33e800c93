"""Registers Hizo's resolvers. Hydra imports every module of the namespace package hydra_plugins."""

import hizo.omegaconf

hizo.omegaconf.register()
