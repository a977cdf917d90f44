"""The programs that keep routes outside the control process. They import nothing of kubevip, to stay small."""
