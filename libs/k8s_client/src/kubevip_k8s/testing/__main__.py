"""An API server as a process."""

from kubevip_k8s_testing.__main__ import main

if __name__ == "__main__":
    main()
