"""The limit on a function's length, which `make lint` checks."""

from tools.function_length import main


def test_only_a_function_of_more_than_seventy_lines_fails(tmp_path, capsys):
    (tmp_path / "short.py").write_text("def short():\n" + "    pass\n" * 69)
    (tmp_path / "long.py").write_text("class Outer:\n  async def long():\n" + "    pass\n" * 70)
    assert main([str(tmp_path / "short.py")]) == 0
    assert main([str(tmp_path)]) == 1
    (line,) = capsys.readouterr().out.splitlines()
    assert "long.py:2: long has 71 lines" in line
