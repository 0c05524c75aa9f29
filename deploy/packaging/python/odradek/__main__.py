"""`python -m odradek` runs the program, for environments whose `bin` is not on PATH."""

import os
import signal
import sys

from ._program import OdradekError, find_program

if __name__ == "__main__":
    try:
        # Python ignores this signal, and the program would inherit that.
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        os.execv(find_program(), ["odradek", *sys.argv[1:]])
    except (OdradekError, OSError) as error:
        sys.exit(f"odradek: {error}")
