"""The program with which `deploy/compose/restore.sh` checks that a volume is this clone's, and marks it."""

import os
import sys

from etcdpy.commands.container.clone_memory import claim_volume
from etcdpy.commands.container.volume_choice import OWN
from etcdpy.config.value_types import ConfigError

if __name__ == "__main__":
    try:
        claim_volume(OWN, os.environ)
    except ConfigError as refusal:
        sys.exit(f"Error: {refusal}. Nothing was deleted.\n{refusal.hint}")
